# The wheel of the Python package, with the program added as a script.
# Python spells 0.2.0-dev as 0.2.0.dev0.
version=$(echo "$version" | sed "s/-dev$/.dev0/")
cp -r python "$work/source"
rm -rf "$work/source/build"
# setuptools takes files of these names along.
cp LICENSE "$notices" "$work/source"
python -m pip wheel --quiet --no-deps --no-build-isolation --wheel-dir "$work" "$work/source"
wheel unpack --dest "$work" "$work/ziggurat-$version-py3-none-any.whl"
tree=$work/ziggurat-$version
install -D --mode=755 "$program" "$tree/ziggurat-$version.data/scripts/zg"
tag=py3-none-manylinux_$(echo "$glibc" | tr . _)_$architecture
sed -i "s/^Tag: .*/Tag: $tag/; s/^Root-Is-Purelib: .*/Root-Is-Purelib: false/" "$tree/ziggurat-$version.dist-info/WHEEL"
wheel pack --dest-dir "$out" "$tree"
