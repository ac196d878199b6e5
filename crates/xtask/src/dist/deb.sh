# A Debian package. It starts no service: `zg server init --service` and `zg join --service` do.
# With a tilde, 0.2.0~dev sorts before 0.2.0.
version=$(echo "$version" | tr - "~")
sh -eu crates/xtask/src/dist/prefix.sh "$work/usr"
gzip "$work"/usr/share/man/man1/*
mkdir "$work/DEBIAN"
cat > "$work/DEBIAN/control" <<END
Package: ziggurat
Version: $version
Architecture: $(dpkg --print-architecture)
Maintainer: The Ziggurat developers
Depends: libc6 (>= $glibc)
Recommends: fuse3
Suggests: crun
Section: science
Priority: optional
Description: runs arrays of ordinary programs on many machines
END
dpkg-deb --build --root-owner-group -Zgzip "$work" "$out"
