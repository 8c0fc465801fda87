# shellcheck shell=bash
# What .ci/quick and .ci/run share. They source it at the top of the checkout, with `logs` set to a directory.

# Such variables of the caller would change what is tested.
unset "${!ORDAIN_@}"
export PROPTEST_RNG_SEED=1
rm -rf "${logs:?}" && mkdir -p "$logs"
# Tests note here when a stall of the host makes them repeat a measurement.
export ORDAIN_TEST_REPEATED=$logs/repeated
: >"$ORDAIN_TEST_REPEATED"
: >"$logs/failures"
: >"$logs/steps"

# Every `cargo test` names the whole workspace, so all use one build.
tests=(cargo test --workspace --locked)
# In the target directory of the bindings' checks, which then find most of their build.
bindings=(env --chdir=src/bindings CARGO_TARGET_DIR="$PWD/target/bindings" cargo)

# Runs a program, and notes its verdict.
step() {
  local begun=$SECONDS verdict=ok
  # A job in the background would ignore Ctrl-C.
  trap - INT
  echo "+ [$begun s] $*"
  "$@" || verdict=FAILED
  printf '%-6s at %4d s, took %4d s: %s\n' "$verdict" "$begun" "$((SECONDS - begun))" "$*" >>"$logs/steps"
}

# Runs tests, and fails if their filter has matched none. It notes each failed test, with the start of its panic.
# shellcheck disable=SC2317,SC2329 # `step` calls it.
some() {
  local output status=0
  output=$(mktemp "$logs/output.XXXX")
  "$@" | tee "$output" || status=$?
  awk '/^---- .* ----$/ { lines = 1 } / panicked at / { lines = 2 } lines-- > 0' "$output" | cut -c 1-300 >>"$logs/failures"
  [ "$status" = 0 ] && grep -q '^test result: ok\. [1-9]' "$output"
}

# shellcheck disable=SC2317,SC2329 # The trap calls it.
summarize() {
  wait
  find "$logs" -name '*.log' -exec cat {} +
  awk '!times[$2]++ { tests++ }
    END { for (test in times) print times[test], test; printf "%d tests were repeated, %d times in all\n", tests, NR }' \
    "$ORDAIN_TEST_REPEATED"
  # What failed comes last.
  sort --stable --reverse --key 1,1 "$logs/steps"
  head -n 30 "$logs/failures"
  echo "$(((SECONDS + 30) / 60)) minutes in all"
  echo "steps: $(grep -c '^ok' "$logs/steps") passed, $(grep -c '^FAILED' "$logs/steps") failed"
}
trap summarize EXIT

lint_rust() {
  step cargo clippy --workspace --all-targets --quiet -- -D warnings
  step cargo clippy -p ordain --lib --no-default-features --quiet -- -D warnings
  # The pure crates without the hooks for mutations, and without random ids.
  step cargo clippy -p ordain-protocol -p ordain-clock --quiet -- -D warnings
  step env RUSTDOCFLAGS="-D warnings" cargo doc --lib --no-deps --document-private-items --quiet
  step env RUSTDOCFLAGS="-D warnings" cargo doc -p ordain --no-deps --quiet
}

lint_bindings() { step "${bindings[@]}" clippy --all-targets --quiet -- -D warnings; }

# Builds the tests beside the jobs in the background, and then runs them alone. Without the build, the script ends.
first_tier() {
  step "${tests[@]}" --no-run --quiet
  if grep -q '^FAILED.* --no-run' "$logs/steps"; then exit 1; fi
  wait
  step some "${tests[@]}" --no-fail-fast
}

all_passed() { ! grep -q '^FAILED' "$logs/steps"; }
