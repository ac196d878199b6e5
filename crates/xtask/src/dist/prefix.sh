# Installs the program, its symlinks and its manual pages below the directory $1. The other scripts call this one.
install -D --mode=755 "$program" "$1/bin/zg"
for role in master loadbalancer storage worker gateway; do
    ln -s zg "$1/bin/zg-$role"
done
"$program" man "$1/share/man/man1"
mkdir -p "$1/share/bash-completion/completions"
"$program" completions bash > "$1/share/bash-completion/completions/zg"
install -D --mode=644 LICENSE "$1/share/doc/ziggurat/copyright"
install --mode=644 "$notices" "$1/share/doc/ziggurat/NOTICES"
