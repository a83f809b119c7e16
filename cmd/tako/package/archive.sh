#!/usr/bin/env bash
# Builds an archive from a compiled program. It contains the program, the licence, the README, manual
# pages and shell completions.
#
#   cmd/tako/package/archive.sh BINARY FOLDER
#
# The program is not stripped, so its backtraces name their functions. The same binary always gives
# the same archive, byte for byte: files are sorted, have the time of the last commit (SOURCE_DATE_EPOCH)
# and belong to root. TAKO_PACK_FAST=1 compresses less. Needs GNU tar. Prints the archive's path.
set -euo pipefail
root=$(cd "$(dirname "$0")/../../.." && pwd)
binary=${1:?BINARY is missing: the program to pack} out=${2:?FOLDER is missing: the folder for the archive}
[[ -x $binary ]] || {
    echo "archive.sh: no program at $binary; build it with: cargo build --profile dist --locked --package tako" >&2
    exit 1
}
time=${SOURCE_DATE_EPOCH:-$(git -C "$root" log -1 --format=%ct)}
name=tako-$("$binary" --version | awk '{ print $2 }')-$(uname -m)-linux

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
umask 022
tree=$work/$name
mkdir -p "$tree/man" "$tree/completions" "$out"
install -m 755 "$binary" "$tree/tako"
ln -s tako "$tree/trough-shell"
install -m 644 "$root/LICENSE" "$root/README.md" "$tree/"
"$binary" man "$tree/man" > /dev/null
"$binary" completions bash > "$tree/completions/tako.bash"
"$binary" completions zsh > "$tree/completions/_tako"
"$binary" completions fish > "$tree/completions/tako.fish"
level=9
[[ ${TAKO_PACK_FAST:-} != 1 ]] || level=1
tar --create --directory "$work" --format=gnu --sort=name --mtime="@$time" --owner=0 --group=0 \
    --numeric-owner "$name" | gzip -n "-$level" > "$out/$name.tar.gz"
echo "$out/$name.tar.gz"
