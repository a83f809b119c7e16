#!/usr/bin/env bash
# Builds the wheel of the Python package in node-core/client/python.
#
#   cmd/tako/package/wheel.sh FOLDER
#
# The same source always gives the same wheel, byte for byte: files have the time of the last commit
# (SOURCE_DATE_EPOCH). Needs python3 with venv; the first run downloads flit_core into target/tools.
# Prints the wheel's path.
set -euo pipefail
root=$(cd "$(dirname "$0")/../../.." && pwd)
out=${1:?FOLDER is missing: the folder for the wheel}
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$root" log -1 --format=%ct)}
export SOURCE_DATE_EPOCH
# A wheel names the version of the tool that built it, so that version is fixed.
flit_version=4.2.0
flit=$root/target/tools/flit_core-$flit_version

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
if [[ ! -d $flit ]]; then
    python3 -m venv "$work/python"
    "$work/python/bin/python" -m pip install --quiet --disable-pip-version-check --target "$work/flit" \
        "flit_core==$flit_version" >&2
    mkdir -p "$(dirname "$flit")"
    # Clones may share target/tools, so another one may have been faster.
    mv -T "$work/flit" "$flit" || [[ -d $flit ]]
fi
# Flit takes the licence only from the project's own folder.
cp -R "$root/node-core/client/python" "$work/source"
cp "$root/LICENSE" "$work/source/"
PYTHONPATH=$flit python3 -m flit_core.wheel --outdir "$work/built" "$work/source" > /dev/null
wheel=$(basename "$work"/built/*.whl)
mkdir -p "$out"
install -m 644 "$work/built/$wheel" "$out/"
echo "$out/$wheel"
