# shellcheck shell=bash
# What the bindings' scripts share. They source it, and run in their own folder.
set -euo pipefail
cd "$(dirname "$0")"
root=$(cd ../../.. && pwd)
export CARGO_TARGET_DIR=$root/target/bindings
# Packages are built with `dist`. With `dev`, a check builds in a fraction of the time, and leaves out what only a
# package has.
profile=${ORDAIN_TEST_PROFILE:-dist}
# shellcheck disable=SC2034
built=$CARGO_TARGET_DIR/${profile/dev/debug}
out=$root/target/package
# An unoptimised library must not be taken for one that ships.
if [ "$profile" = dev ]; then out=$built/package; fi
version=$(sed -n 's/^version = "\(.*\)"/\1/p' ../Cargo.toml)
export version
latest_release=$(tail -n 1 "$root/tests/releases.txt")
mkdir -p "$out"
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

# Runs a command with a cluster of its own, in ORDAIN_SERVERS, ORDAIN_KEY, ORDAIN_CONFIG and ORDAIN_PIDS.
with_cluster() (
  coproc dev { exec "$ORDAIN" dev --json --exit-with-stdin --set ledger.retain_entries=50000; }
  # shellcheck disable=SC2154
  pid=$dev_PID
  trap 'kill "$pid"; wait "$pid"' EXIT
  read -r ready <&"${dev[0]}"
  field() { sed -E "s/.*\"$1\":(\[([^]]*)\]|(\"[^\"]*\")).*/\2\3/; s/\"//g" <<<"$ready"; }
  ORDAIN_SERVERS=$(field servers) ORDAIN_KEY=$(field key) ORDAIN_CONFIG=$(field config) ORDAIN_PIDS=$(field pids) "$@"
)

# Prints the Nth program of a language in the Markdown on stdin. Fails if there is none.
nth_program() {
  local language=$1 wanted=$2
  awk -v fence='```'"$language" -v wanted="$wanted" \
    '/^```/ { inside = $0 == fence && ++seen == wanted; next } inside; END { exit seen < wanted }'
}

# Writes the first program of a language in the manual to an empty folder, as a reader would.
# It must be the same as the file in examples/, and short.
copy_from_manual() {
  local language=$1 name=$2
  mkdir -p "$scratch/reader"
  nth_program "$language" 1 <"$root/docs/develop/languages.md" >"$scratch/reader/$name"
  diff "examples/$name" "$scratch/reader/$name"
  [ "$(wc -l <"$scratch/reader/$name")" -le 25 ]
}

# Runs such a program in that folder.
says_hello() {
  (cd "$scratch/reader" && with_cluster "$@") | grep -x '1: hello'
}

# The same for a program of the latest release. It acknowledges, so the changelog has its participant registered.
released_says_hello() {
  # shellcheck disable=SC2016 # The inner shell expands these.
  says_hello sh -ec '"$ORDAIN" participant add 12; exec "$@"' - "$@"
}

# Prints the Nth program of a language in the manual of the latest release.
released_program() {
  local language=$1 wanted=$2
  git show "$latest_release:docs/develop/languages.md" | nth_program "$language" "$wanted"
}

# Tests the table of behaviours against a language's driver: behaves LANGUAGE DRIVER... Needs root.
behaves() {
  unshare --net sh -ec 'ip link set lo up; exec "$@"' - python3 -B "$root/src/bindings/behaviours/table.py" "$@"
}
