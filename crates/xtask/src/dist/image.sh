# An archive for `docker load` with a minimal Debian and the program. It needs neither Docker nor a registry.
# crun starts the containers of jobs, and ca-certificates let a gateway trust the registries that it takes images from.
mmdebstrap --quiet --variant=apt --include=ca-certificates,crun \
    --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/locale/*' bookworm "$work/root"
rm -f "$work/root/etc/hostname" "$work/root/etc/resolv.conf"
sh -eu crates/xtask/src/dist/prefix.sh "$work/root/usr/local"
cd "$work"
tar --create --numeric-owner --directory=root --file=layer.tar .
cat > config.json <<END
{
  "architecture": "$(dpkg --print-architecture)",
  "os": "linux",
  "config": {"Env": ["PATH=/usr/local/bin:/usr/bin:/usr/sbin", "HOME=/root"], "Cmd": ["zg", "--help"]},
  "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum layer.tar | cut -d ' ' -f 1)"]}
}
END
echo "[{\"Config\": \"config.json\", \"RepoTags\": [\"ziggurat:$version\"], \"Layers\": [\"layer.tar\"]}]" > manifest.json
tar --create --file="$out/ziggurat-$version-$architecture-image.tar" manifest.json config.json layer.tar
