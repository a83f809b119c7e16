#!/usr/bin/env bash
# Builds a Debian package from a compiled program. It contains the program, systemd units, manual pages
# and shell completions.
#
#   cmd/tako/package/deb.sh BINARY FOLDER
#
# The same binary always gives the same package, byte for byte: files have the time of the last commit
# (SOURCE_DATE_EPOCH) and belong to root. TAKO_PACK_FAST=1 compresses less. Needs dpkg-deb, gzip,
# objdump and strip. Prints the package's path.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
binary=${1:?BINARY is missing: the program to package} out=${2:?FOLDER is missing: the folder for the package}
[[ -x $binary ]] || {
    echo "deb.sh: no program at $binary; build it with: cargo build --profile dist --locked --package tako" >&2
    exit 1
}
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$here" log -1 --format=%ct)}
export SOURCE_DATE_EPOCH
version=$("$binary" --version | awk '{ print $2 }')
architecture=$(dpkg --print-architecture)
# The newest glibc version that the program refers to is the oldest one that it runs on.
libc=$(objdump -T "$binary" | grep -o 'GLIBC_[0-9.]*' | sort -uV | tail -1 | cut -d_ -f2)

tree=$(mktemp -d)
trap 'rm -rf "$tree"' EXIT
chmod 755 "$tree"
umask 022
doc=$tree/usr/share/doc/tako
mkdir -p "$tree/DEBIAN" "$tree/usr/bin" "$tree/usr/lib/systemd/system" "$tree/usr/lib/sysusers.d" \
    "$tree/usr/share/man/man1" "$tree/usr/share/bash-completion/completions" \
    "$tree/usr/share/zsh/vendor-completions" "$tree/usr/share/fish/vendor_completions.d" "$doc/examples" \
    "$tree/usr/share/lintian/overrides"
install -m 755 "$binary" "$tree/usr/bin/tako"
strip --strip-unneeded "$tree/usr/bin/tako"
ln -s tako "$tree/usr/bin/trough-shell"
install -m 644 "$here"/systemd/*.service "$tree/usr/lib/systemd/system/"
install -m 644 "$here/systemd/tako.sysusers" "$tree/usr/lib/sysusers.d/tako.conf"
"$binary" man "$tree/usr/share/man/man1" > /dev/null
gzip -9n "$tree"/usr/share/man/man1/*
ln -s tako-sql.1.gz "$tree/usr/share/man/man1/trough-shell.1.gz"
"$binary" completions bash > "$tree/usr/share/bash-completion/completions/tako"
"$binary" completions zsh > "$tree/usr/share/zsh/vendor-completions/_tako"
"$binary" completions fish > "$tree/usr/share/fish/vendor_completions.d/tako.fish"
install -m 644 "$here"/../../../examples/{standalone,cluster}.yaml "$doc/examples/"
cat > "$doc/copyright" << 'END'
Format: https://www.debian.org/doc/packaging-manuals/copyright-format/1.0/
Upstream-Name: tako

Files: *
Copyright: the authors of Tako
License: Apache-2.0
 The text is in /usr/share/common-licenses/Apache-2.0. The crates that are linked in have licences of
 their own, all of those that deny.toml in the source allows.
END
printf 'tako (%s) unstable; urgency=medium\n\n  * See the commits of the source.\n\n -- Tako <tako@localhost>  %s\n' \
    "$version" "$(date -u -R -d "@$SOURCE_DATE_EPOCH")" | gzip -9n > "$doc/changelog.gz"
cat > "$tree/usr/share/lintian/overrides/tako" << 'END'
# Operators build this package for their own machines, so it has no public maintainer address.
tako: bogus-mail-host *
tako: bogus-mail-host-in-debian-changelog *
# The program contains a Rust translation of libyaml, from the crate serde_yaml, and not libyaml itself.
tako: embedded-library libyaml *
END
# Sum of the files' lengths. What du reports depends on the file system, and may still change while the
# disk writes them.
installed=$(find "$tree" -type f -printf '%s\n' | awk '{ bytes += $1 } END { print int(bytes / 1024) + 1 }')
cat > "$tree/DEBIAN/control" << END
Package: tako
Version: $version
Architecture: $architecture
Maintainer: Tako <tako@localhost>
Section: database
Priority: optional
Depends: libc6 (>= $libc), libgcc-s1
Recommends: systemd | systemd-standalone-sysusers
Installed-Size: $installed
Description: distributed store for values and SQLite databases on object storage
 Nodes journal every write, serve hot data from memory and local disks,
 and continuously copy it to an S3-compatible object store that all share.
 A node is replaced in seconds, whatever the size of the data. Clients
 use HTTP, the memcached protocols, or the drivers of libSQL.
END
cat > "$tree/DEBIAN/postinst" << 'END'
#!/bin/sh
# Creates the user, and the folder for arguments and secrets. Starts no service, because the operator
# must first configure the machine's role.
set -e
if [ "$1" = configure ]; then
    if command -v systemd-sysusers > /dev/null; then
        systemd-sysusers tako.conf
    elif ! getent passwd tako > /dev/null; then
        echo "tako: systemd-sysusers is missing; create a system user named tako, then install again" >&2
        exit 1
    fi
    install -d -m 750 -o root -g tako /etc/tako
    if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi
fi
END
cat > "$tree/DEBIAN/postrm" << 'END'
#!/bin/sh
# Data and secrets stay on the machine; the operator may still need them.
set -e
if [ "$1" = remove ] && [ -d /run/systemd/system ]; then systemctl daemon-reload; fi
if [ "$1" = purge ] && [ -d /etc/tako ]; then rmdir --ignore-fail-on-non-empty /etc/tako; fi
END
chmod 755 "$tree/DEBIAN/postinst" "$tree/DEBIAN/postrm"
find "$tree" -newermt "@$SOURCE_DATE_EPOCH" -exec touch -h -d "@$SOURCE_DATE_EPOCH" {} +
mkdir -p "$out"
level=6
[[ ${TAKO_PACK_FAST:-} != 1 ]] || level=0
dpkg-deb --root-owner-group -Zxz "-z$level" -b "$tree" "$out/tako_${version}_$architecture.deb" > /dev/null
echo "$out/tako_${version}_$architecture.deb"
