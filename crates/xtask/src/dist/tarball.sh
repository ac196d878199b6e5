# A directory with bin/ and share/. It works wherever it is unpacked.
name=ziggurat-$version-$architecture-linux
sh -eu crates/xtask/src/dist/prefix.sh "$work/$name"
tar --create --gzip --owner=0 --group=0 --directory="$work" --file="$out/$name.tar.gz" "$name"
