#!/usr/bin/env bash
# Shows that the checks in .ci can fail, and that .ci/full resumes.
# They run in a scratch repository, in which one stand-in takes the place of every program that they call.
set -euo pipefail
cd "$(dirname "$0")/../.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work"/{bin,repository/.ci,repository/tests}
cp .ci/{full,nightly,quick,run,steps.sh} "$work/repository/.ci"
cp tests/releases.txt "$work/repository/tests"
cd "$work/repository"
export PATH=$work/bin:$PATH CALLS=$work/calls

# It passes, unless its command line has the words in WHEN. Then it runs THEN.
cat >"$work/stand-in" <<'END'
#!/usr/bin/env bash
echo "${0##*/} $*" >>"$CALLS"
if [[ -n ${WHEN:-} && "${0##*/} $*" == *"$WHEN"* ]]; then eval "$THEN" && exit; fi
echo "test result: ok. 1 passed"
printf '"bench":"%s"\n' "$@"
END
chmod +x "$work/stand-in"
for program in "$work"/bin/{cargo,lintian} .ci/{book,fuzz,install,lint,programs,release,releases,targets} systemd/package.sh \
  src/bindings/{core,c,http,java,python}/check src/bindings/python/dist tests/{ci,container,release,systemd}/run.sh \
  bench/width/run target/debug/{ordain,examples/postgres}; do
  mkdir -p "$(dirname "$program")"
  ln -s "$work/stand-in" "$program"
done
echo /target >.gitignore
git init --quiet
git add --all
git -c user.name=test -c user.email=test@example.org commit --quiet --message test

passed=0
# Runs a command, which must exit with this status and print a line with this pattern: expect STATUS PATTERN COMMAND...
expect() {
  local status=0
  : >"$CALLS"
  "${@:3}" >"$work/output" 2>&1 || status=$?
  if [ "$status" != "$1" ] || ! grep -qE -- "$2" "$work/output"; then
    tail -n 30 "$work/output" | sed 's/NOT TESTED/not tested/'
    echo "line ${BASH_LINENO[0]}: expected status $1 and \`$2\`, but the status is $status" >&2
    exit 1
  fi
  passed=$((passed + 1))
}

expect 1 '^not reached +demo$' .ci/full --list
expect 2 'there is no part' .ci/full nonsense
expect 0 '^parts: 1 passed, 0 failed$' .ci/full demo
expect 1 '^ok +demo$' .ci/full --list

# A part fails if a step fails, leaves out a check, or runs no test, and also if its tools cannot be installed.
expect 1 '^FAILED +kubernetes$' env WHEN='run.sh kubernetes' THEN='exit 1' .ci/full
expect 1 '^FAILED +kubernetes$' env WHEN='run.sh kubernetes' THEN='echo NOT TESTED >&2' .ci/full
expect 1 '^FAILED +simulations$' env WHEN='--test simulate' THEN='echo test result: ok. 0 passed' .ci/full simulations
expect 1 '^FAILED +image$' env WHEN=install THEN='exit 1' .ci/full image

# It resumes with those parts, and begins anew after a change.
expect 0 '^parts: [0-9]+ passed, 0 failed$' .ci/full
cp "$CALLS" "$work/resumed"
expect 0 '^3$' grep -cE 'run.sh (kubernetes|image)|--test simulate' "$work/resumed"
expect 1 '^0$' grep -c demo "$work/resumed"
touch new-file
expect 1 '^not reached +demo$' .ci/full --list
expect 1 'files have changed' env WHEN=demo THEN='touch other-file' .ci/full demo
expect 0 '^ok +demo$' .ci/full demo
git add --all
expect 1 '^ok +demo$' .ci/full --list

# The jobs in the background count too. Only the quick check may leave out what this host cannot do.
expect 0 '^steps: [0-9]+ passed, 0 failed$' .ci/run
expect 1 '^FAILED.*programs client$' env WHEN='programs client' THEN='exit 1' .ci/run
expect 1 '^FAILED.*--no-fail-fast' env WHEN=--no-fail-fast THEN='echo NOT TESTED' .ci/run
expect 0 '^steps: [0-9]+ passed, 0 failed$' env WHEN=--no-fail-fast THEN='echo NOT TESTED' .ci/quick

# This copy has no time at all, so it reaches only what `--all` makes it run.
# shellcheck disable=SC2016
sed -i 's/^end=$((SECONDS + 60 \* $1))$/end=0/' .ci/nightly
expect 0 '^end=0$' cat .ci/nightly
expect 0 '^[0-9]+ passed, 0 failed$' .ci/nightly 1 --all
expect 1 '^FAILED: not reached: .ci/targets$' .ci/nightly 1
expect 1 '^FAILED: .ci/targets' env WHEN=targets THEN='echo NOT TESTED >&2' .ci/nightly 1 --all
expect 1 '^FAILED: .*journal::damage::' env WHEN=journal::damage:: THEN='echo test result: ok. 0 passed' .ci/nightly 1 --all
echo "checks of the checks: $passed passed"
