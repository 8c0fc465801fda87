#!/usr/bin/env bash
# Installs each file that .ci/release has built outside the checkout, and orders a transaction with it. Needs root.
# dpkg installs into an overlay of this host's root, which is thrown away.
set -euo pipefail
cd "$(dirname "$0")/../.."
if [ "${1:-}" != inside ]; then
  work=$(mktemp -d)
  trap 'rm -rf --one-file-system "$work"' EXIT
  old=$(.ci/conda "sysroot_linux-$(uname -m | sed s/x86_//)=2.28" libgcc=14)
  unshare --net --mount "$PWD/tests/release/run.sh" inside "$work" "$old"
  exit
fi
work=$2
old=$3
ip link set lo up
cp target/publish/* src/bindings/{c/examples/hello.c,java/examples/Hello.java,python/examples/hello.py} "$work"
mount -t tmpfs none "$PWD"
cd "$work"
sha256sum --quiet --check SHA256SUMS
version=$(dpkg-deb --field ordain_*.deb Version)
licence='Apache License'
# Not `grep -q`, which would break the pipe of the program before it.
has() {
  if ! grep -F -- "$1" >/dev/null; then
    echo "FAILED: no \`$1\` where line ${BASH_LINENO[0]} looks for it" >&2
    exit 1
  fi
}

# Starts a cluster of one in a directory, and orders its first transaction: orders DIR PROGRAM...
orders() {
  local dir=$1 server
  shift
  "$@" --version | has "ordain $version "
  "$@" init "$dir" --servers 1 >/dev/null 2>&1
  "$@" serve --config "$dir/ordain.toml" 2>>"$work/log" &
  server=$!
  "$@" order --config "$dir/ordain.toml" --participants 4200000001 --timeout 60s --json >"$work/place" || kill "$server"
  "$@" stop --all --config "$dir/ordain.toml" >/dev/null 2>&1
  wait "$server"
  has '"order":1,' <"$work/place"
}

tar --extract --file "ordain-$version"-*-linux.tar.gz
has "$licence" <"ordain-$version"-*-linux/LICENSE
program=$(echo "$work/ordain-$version"-*-linux/ordain)
sysroot=$(echo "$old"/*-conda-linux-gnu/sysroot)
orders tar "$sysroot"/lib64/ld-linux-*.so.? --inhibit-cache --library-path "$sysroot/lib64:$sysroot/usr/lib64:$old/lib" "$program"
echo "the tar, on glibc 2.28: ok"

builder=(buildah --root "$work/images" --runroot "$work/run" --storage-driver vfs)
container=$("${builder[@]}" from --quiet "docker-archive:ordain-$version-image.tar")
"${builder[@]}" inspect --format '{{.OCIv1.Config.Labels}}' "$container" | tee labels | has "version:$version"
has licenses:Apache-2.0 <labels
image=$("${builder[@]}" mount "$container")
has "$licence" <"$image/usr/share/doc/ordain/LICENSE"
mkdir -p "$image"/{proc,dev}
mount -t proc none "$image/proc"
mount --rbind /dev "$image/dev"
orders /tmp/d chroot --userspec 7100:7100 "$image" /usr/bin/ordain
echo "the image: ok"

mkdir layers root
mount -t tmpfs none layers
mkdir layers/{upper,work}
mount -t overlay overlay -o lowerdir=/,upperdir=layers/upper,workdir=layers/work root
mount -t proc none root/proc
mount --rbind /dev root/dev
mkdir root/work.d
cp ./*.deb hello.c root/work.d
# The host need not run systemd; tests/systemd covers the units.
chroot root sh -c 'dpkg --install --ignore-depends systemd /work.d/*.deb' >/dev/null
for package in ordain libordain0 libordain-dev; do
  dpkg-deb --fsys-tarfile "${package}_${version}"_*.deb | tar -xO "./usr/share/doc/$package/copyright" | has Apache-2.0
done
orders /work.d/d chroot root /usr/bin/ordain
echo "the server's package: ok"

"$program" init clients --servers 1 >/dev/null 2>&1
"$program" keygen --config clients/ordain.toml --client hello root/work.d/hello.key >/dev/null 2>&1
"$program" serve --config clients/ordain.toml 2>>log &
server=$!
trap 'kill "$server"; wait "$server"' EXIT
"$program" order --config clients/ordain.toml --participants 4200000001 --timeout 60s >/dev/null
export ORDAIN_SERVERS=127.0.0.1:7101 ORDAIN_KEY=$work/root/work.d/hello.key
# shellcheck disable=SC2016 # For the inner shell.
ORDAIN_KEY=hello.key chroot root sh -c 'cd /work.d && cc hello.c $(pkg-config --cflags --libs ordain) && ./a.out' | has '1: hello'
echo "the packages for C: ok"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-index "ordain-$version"-*.whl
has "$licence" <venv/lib/*/site-packages/"ordain-$version.dist-info/licenses/LICENSE"
venv/bin/python hello.py | has ': hello'
echo "the wheel: ok"

jar --extract --file "ordain-$version.jar" META-INF
has "$licence" <META-INF/LICENSE
has "Implementation-Version: $version" <META-INF/MANIFEST.MF
java --class-path "ordain-$version.jar" Hello.java | has ': hello'
echo "the jar: ok"
