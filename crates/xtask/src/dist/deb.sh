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
Suggests: crun
Section: science
Priority: optional
Description: runs arrays of ordinary programs on many machines
END

# Ubuntu 24.04 gives user namespaces only to programs whose AppArmor profile allows them. AppArmor 3
# cannot parse that profile, and its service would fail at each boot. So the package has the
# profile below /usr/share, and copies it only if the machine's parser accepts it.
mkdir -p "$work/usr/share/ziggurat"
cat > "$work/usr/share/ziggurat/apparmor-profile" <<'END'
# Lets workers without root create the namespaces of their sandboxes.
abi <abi/4.0>,
include <tunables/global>

profile ziggurat /usr/bin/zg flags=(unconfined) {
  userns,

  include if exists <local/ziggurat>
}
END
cat > "$work/DEBIAN/postinst" <<'END'
#!/bin/sh
set -e
source=/usr/share/ziggurat/apparmor-profile
profile=/etc/apparmor.d/ziggurat
case "$1" in configure | triggered) ;; *) exit 0 ;; esac

if apparmor_parser --skip-kernel-load --skip-cache "$source" >/dev/null 2>&1; then
    install -m 644 "$source" "$profile"
    if aa-enabled --quiet 2>/dev/null && [ ! -e /etc/apparmor.d/disable/ziggurat ]; then
        apparmor_parser --replace --skip-cache "$profile" ||
            echo "ziggurat: cannot load $profile: workers without root may have no sandbox" >&2
    fi
fi
END
cat > "$work/DEBIAN/postrm" <<'END'
#!/bin/sh
set -e
profile=/etc/apparmor.d/ziggurat
case "$1" in remove | purge) ;; *) exit 0 ;; esac

if [ -e "$profile" ]; then
    apparmor_parser --remove "$profile" >/dev/null 2>&1 || true
    rm "$profile"
fi
END
chmod 755 "$work/DEBIAN/postinst" "$work/DEBIAN/postrm"
# Runs postinst again when AppArmor 4 is installed later.
echo "interest-noawait /etc/apparmor.d/abi" > "$work/DEBIAN/triggers"

dpkg-deb --build --root-owner-group -Zgzip "$work" "$out"
