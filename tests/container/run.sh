#!/usr/bin/env bash
# Validates the manifests, builds the image around a given program, and plays them with runc: tests/container/run.sh BINARY
# Needs root, Debian's buildah and runc, and kubernetes-validate and check-jsonschema in the venv of $ORDAIN_TEST_PYTHON.
set -euo pipefail
binary=$(realpath "${1:?the path of the program}")
cd "$(dirname "$0")/../.."
python=${ORDAIN_TEST_PYTHON:?the python of a venv}
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT
chmod 755 "$work"

"${python%/*}/kubernetes-validate" --strict systemd/container/kubernetes.yaml
"${python%/*}/check-jsonschema" --builtin-schema vendor.compose-spec systemd/container/compose.yaml

# Docker's default system call filter, from its sources.
(cd "$work" && apt-get -qq -o APT::Sandbox::User=root download golang-github-docker-docker-dev)
dpkg-deb --fsys-tarfile "$work"/*.deb | tar -xO --wildcards '*/profiles/seccomp/default.json' >"$work/seccomp.json"

# In place of the image of Rust: this host's programs, and a cargo that delivers the given binary.
builder=(buildah --root "$work/images" --runroot "$work/run" --storage-driver vfs)
base=$("${builder[@]}" from scratch)
root=$("${builder[@]}" mount "$base")
mkdir "$root"/{usr,tools}
ln -s usr/{bin,lib,lib64} "$root"
printf '#!/bin/sh\nmkdir -p target/dist && ln -s /given target/dist/ordain\n' >"$root/tools/cargo"
chmod +x "$root/tools/cargo"
"${builder[@]}" config --env PATH=/tools:/usr/bin "$base"
"${builder[@]}" commit --quiet "$base" localhost/base >/dev/null
unshare --net "${builder[@]}" build --quiet --isolation chroot --pull-never --from localhost/base -v /usr:/usr:ro \
  -v "$binary:/given:ro" -t localhost/ordain -f systemd/container/Containerfile . >/dev/null
"${builder[@]}" inspect --type image localhost/ordain >"$work/image.json"
mv "$("${builder[@]}" mount "$("${builder[@]}" from --pull-never localhost/ordain)")" "$work/root"
echo "the image has $(du -sm "$work/root" | cut -f1) MiB"

unshare --net --mount "$python" tests/container/play.py "$work"
