#!/usr/bin/env bash
# Builds the Debian package in target/package and prints its name. Needs cargo and dpkg-deb.
#   --binary FILE    packages an existing binary
#   --version TEXT   overrides the package's version
# DEBFULLNAME and DEBEMAIL name its maintainer, as for Debian's own tools.
set -euo pipefail
cd "$(dirname "$0")/.."
umask 022

binary=''
version=''
while [ $# -gt 0 ]; do
  case $1 in
    --binary) binary=$2 ;;
    --version) version=$2 ;;
    *)
      echo "package.sh: unknown option $1; known are --binary FILE and --version TEXT" >&2
      exit 2
      ;;
  esac
  shift 2
done
if [ -z "$binary" ]; then
  cargo build --profile dist --locked >&2
  binary=${CARGO_TARGET_DIR:-target}/dist/ordain
fi
: "${version:=$("$binary" --version | cut -d ' ' -f 2)}"
maintainer="${DEBFULLNAME:-The Ordain developers} <${DEBEMAIL:-ordain@example.org}>"

out=target/package
mkdir -p "$out"
root=$(mktemp -d "$out/root.XXXXXX")
trap 'rm -rf "$root"' EXIT
chmod 755 "$root"
put() { install -D -m "${3:-644}" "$1" "$root/$2"; }

put "$binary" usr/bin/ordain 755
strip --remove-section=.comment "$root/usr/bin/ordain"
put systemd/ordain@.service usr/lib/systemd/system/ordain@.service
put systemd/ordain-gateway@.service usr/lib/systemd/system/ordain-gateway@.service
put systemd/ordain-standby@.service usr/lib/systemd/system/ordain-standby@.service
put systemd/ordain-tune.service usr/lib/systemd/system/ordain-tune.service
mkdir "$root/usr/lib/systemd/system/multi-user.target.wants"
ln -s ../ordain-tune.service "$root/usr/lib/systemd/system/multi-user.target.wants/"
put systemd/ordain-buffers.service usr/lib/systemd/system/ordain-buffers.service
mkdir "$root/usr/lib/systemd/system/sysinit.target.wants"
ln -s ../ordain-buffers.service "$root/usr/lib/systemd/system/sysinit.target.wants/"
put systemd/ordain.sysusers usr/lib/sysusers.d/ordain.conf
put systemd/ordain.udev usr/lib/udev/rules.d/60-ordain.rules
put systemd/ordain.tmpfiles usr/lib/tmpfiles.d/ordain.conf
put systemd/needrestart.conf etc/needrestart/conf.d/ordain.conf
for profile in tuning/*.toml; do put "$profile" "usr/share/ordain/$profile"; done
# Minimal systems install nothing under /usr/share/doc.
for file in alerts.yml dashboard.json prometheus.yml; do
  put "docs/monitoring/$file" "usr/share/ordain/monitoring/$file"
done
for page in docs/*.{md,txt} docs/*/*; do put "$page" "usr/share/doc/ordain/${page#docs/}"; done
cat >"$root/usr/share/doc/ordain/copyright" <<END
Copyright 2026 the Ordain developers
License: Apache-2.0, whose text is in /usr/share/common-licenses/Apache-2.0
END
gzip -9n >"$root/usr/share/doc/ordain/changelog.gz" <<END
ordain ($version) unstable; urgency=medium

  * Version $version. Its changes are in reference/changelog.md.

 -- $maintainer  $(date -uR -d "@${SOURCE_DATE_EPOCH:-$(date +%s)}")
END
put systemd/ordain.lintian usr/share/lintian/overrides/ordain
"$binary" manual "$root/usr/share" >/dev/null
gzip -9n "$root"/usr/share/man/man1/*.1
mkdir -p "$root/usr/share/zsh/vendor-completions"
mv "$root/usr/share/zsh/site-functions/_ordain" "$root/usr/share/zsh/vendor-completions/"
rmdir "$root/usr/share/zsh/site-functions"
"$binary" init "$root/example" --hosts 10.0.0.1,10.0.0.2,10.0.0.3 >/dev/null 2>&1
# As it is written in /etc/ordain.
sed -i 's|^# state_dir = .*|state_dir = "/var/lib/ordain/state-{id}"|' "$root/example/ordain.toml"
put "$root/example/ordain.toml" usr/share/doc/ordain/examples/ordain.toml
rm -r "$root/example"
mkdir -p "$root/etc/ordain"

# The newest glibc symbol version in the binary is the minimum glibc that it needs.
libc=$(grep -ao 'GLIBC_[0-9.]*' "$root/usr/bin/ordain" | cut -d _ -f 2 | sort -V | tail -1)
mkdir "$root/DEBIAN"
cat >"$root/DEBIAN/control" <<END
Package: ordain
Version: $version
Architecture: $(dpkg --print-architecture)
Maintainer: $maintainer
Section: database
Priority: optional
Installed-Size: $(du -sk "$root" | cut -f 1)
Depends: libc6 (>= $libc), libgcc-s1, systemd (>= 250)
Description: crash-proof transaction-ordering appliance
 A few dedicated hosts give distributed transactions one global order: every
 transaction gets a dense order number, and each of its participants its place
 in that participant's own sequence. No leader, and no loss while a majority of
 the servers is up. With its journal, the order also survives a power cut of
 all servers.
END
echo /etc/needrestart/conf.d/ordain.conf >"$root/DEBIAN/conffiles"
(cd "$root" && find usr -type f -exec md5sum {} +) >"$root/DEBIAN/md5sums"
for script in postinst prerm postrm; do install -m 755 "systemd/$script" "$root/DEBIAN/$script"; done

package=$out/ordain_${version}_$(dpkg --print-architecture).deb
dpkg-deb --root-owner-group -Zxz --build "$root" "$package" >/dev/null
echo "$package"
