#!/bin/sh
# Lays out the files of the image: the program and its libraries, and no shell. Needs root: image-root.sh BINARY DIR
set -eu
install -D -s "$1" "$2/usr/bin/ordain"
ldd "$1" | grep -o '/[^ ]*' | xargs -I {} install -D {} "$2{}"
install -D -m 644 LICENSE "$2/usr/share/doc/ordain/LICENSE"
for package in libc6 libgcc-s1; do install -D -m 644 -t "$2/usr/share/doc/$package" "/usr/share/doc/$package/copyright"; done
# A new volume gets the owner of the directory that it covers.
install -d -o 7100 -g 7100 "$2/etc/ordain" "$2/var/lib/ordain"
install -d -m 1777 "$2/tmp"
echo 'ordain:x:7100:7100::/var/lib/ordain:/nonexistent' >"$2/etc/passwd"
echo 'ordain:x:7100:' >"$2/etc/group"
echo 'hosts: files dns' >"$2/etc/nsswitch.conf"
chmod 644 "$2"/etc/passwd "$2"/etc/group "$2"/etc/nsswitch.conf
