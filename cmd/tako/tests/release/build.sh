#!/bin/sh
# Builds the program of an earlier release from this repository's history, unless it is built already.
#
#   build.sh COMMIT                puts it at target/tools/releases/COMMIT, for tests/process/upgrade/rolling.rs
#   build.sh --optimized COMMIT    puts it at target/tools/releases/COMMIT-optimized, for emulated machines
set -eu
cd "$(dirname "$0")/../../../.."
profile=dev folder=debug suffix=''
if [ "$1" = --optimized ]; then
    profile=release folder=release suffix=-optimized
    shift
fi
program=target/tools/releases/$1$suffix
[ ! -x "$program" ] || exit 0
git cat-file -e "$1^{commit}" || {
    echo "this clone lacks commit $1; run: git fetch --unshallow" >&2
    exit 1
}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
git archive "$1" | tar -x -C "$work"
# The profiles of earlier releases have debug information or LTO, which would only cost time here.
export CARGO_PROFILE_DEV_DEBUG=false CARGO_PROFILE_RELEASE_LTO=off
(cd "$work" && CARGO_TARGET_DIR=target cargo build --profile "$profile" --locked --package tako)
mkdir -p "$(dirname "$program")"
install "$work/target/$folder/tako" "$program.$$"
mv "$program.$$" "$program"
echo "built: release $1"
