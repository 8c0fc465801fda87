#!/usr/bin/env bash
# Installs the package on three hosts with a real systemd; has them order, lose a server, change keys, upgrade, reboot,
# restart all at once, and be rid of it. One also runs a gateway and a standby. First, it runs the README's commands on
# such hosts.
# The hosts are containers in network namespaces of their own. Needs root, and Debian's systemd-container and mmdebstrap.
#   run.sh PROGRAM      the ordain to package, such as target/debug/ordain
# Where it cannot run it says why, and fails if ORDAIN_TEST_REQUIRED is set. ORDAIN_TEST_RATE: requests a second.
set -euo pipefail
cd "$(dirname "$0")/../.."
program=$(realpath "${1:?give the program, such as target/debug/ordain}")
rate=${ORDAIN_TEST_RATE:-2000}
cache=$PWD/target/systemd-test

cannot() {
  echo "NOT TESTED: systemd: $1" >&2
  [ -n "${ORDAIN_TEST_REQUIRED+set}" ] && exit 1
  exit 0
}
[ "$(id -u)" = 0 ] || cannot "it needs root"
for tool in systemd-nspawn mmdebstrap ip nsenter dpkg-deb python3 curl; do
  command -v "$tool" >/dev/null || cannot "there is no $tool: apt-get install systemd-container mmdebstrap iproute2 python3 curl"
done
unshare --net --mount true 2>/dev/null || cannot "namespaces cannot be made here"

mkdir -p "$cache"
if [ ! -e "$cache/rootfs/etc/debian_version" ]; then
  rm -rf "$cache/rootfs"
  mmdebstrap --quiet --variant=minbase --include=systemd,systemd-sysv,dbus,iproute2,procps bookworm "$cache/rootfs" \
    >"$cache/mmdebstrap.log" 2>&1 || cannot "no Debian could be installed: see $cache/mmdebstrap.log"
fi

work=$(mktemp -d "$cache/run.XXXXXX")
tag=od$$
declare -A container leader
# shellcheck disable=SC2317,SC2329 # called by the trap
clean() {
  status=$?
  # A container's processes end with its init; without that, ending who keeps it would leave them running.
  for pid in "${container[@]}"; do
    init=$(pgrep -P "$pid" | head -1) || true
    kill -KILL ${init:+"$init"} "$pid" 2>/dev/null || true
  done
  wait 2>/dev/null
  for host in 1 2 3; do
    umount -l "$work/$host/root" 2>/dev/null || true
    ip netns del "$tag-$host" 2>/dev/null || true
  done
  ip netns del "$tag-switch" 2>/dev/null || true
  ip netns del "$tag-client" 2>/dev/null || true
  [ $status = 0 ] && rm -rf "$work"
  [ $status = 0 ] || echo "systemd test: failed; what is left is in $work" >&2
}
trap clean EXIT
trap 'exit 1' INT TERM

say() { echo "systemd test: $*"; }
fail() {
  echo "systemd test: FAILED: $*" >&2
  for host in 1 2 3; do
    if [ -n "${leader[$host]:-}" ]; then on "$host" journalctl --no-pager -n 15 -u 'ordain*@*' >&2 || true; fi
  done
  exit 1
}
now() { date +%s%N; }
since() { echo $((($(now) - $1) / 1000000)); }
# Runs a command on a host.
on() {
  local host=$1
  shift
  nsenter -t "${leader[$host]}" -a -- "$@"
}
# Waits for a condition, for SECONDS at most.
until_true() {
  local seconds=$1 what=$2 begun
  shift 2
  begun=$(now)
  until "$@" >/dev/null 2>&1; do
    [ "$(since "$begun")" -lt $((seconds * 1000)) ] || fail "after $seconds s still not: $what"
    sleep 0.02
  done
}

# ---- three hosts and a client's on a switch ----
ip netns add "$tag-switch"
ip -n "$tag-switch" link add br0 type bridge
ip -n "$tag-switch" link set br0 up
cable() {
  ip netns add "$tag-$1"
  ip -n "$tag-$1" link set lo up
  ip link add e0 netns "$tag-$1" type veth peer name "p$1" netns "$tag-switch"
  ip -n "$tag-switch" link set "p$1" master br0 up
  ip -n "$tag-$1" link set e0 up
  ip -n "$tag-$1" addr add "10.0.0.$2/24" dev e0
}
cable client 10
for host in 1 2 3; do cable $host $host; done

# The host's init, seen from outside; empty while there is none.
init_of() { pgrep -P "${container[$1]}" | head -1; }
is_up() {
  leader[$1]=$(init_of "$1")
  [ -n "${leader[$1]}" ] && on "$1" systemctl is-active multi-user.target
}
assemble() {
  local dir=$work/$1
  mkdir -p "$dir/up" "$dir/work" "$dir/root"
  mount -t overlay overlay -o "lowerdir=$cache/rootfs,upperdir=$dir/up,workdir=$dir/work" "$dir/root"
  rm -f "$dir/root/etc/machine-id" && touch "$dir/root/etc/machine-id"
}
boot() {
  local host=$1 dir=$work/$1
  systemd-nspawn -q -D "$dir/root" --boot --register=no --keep-unit --machine="$tag-$host" --console=pipe \
    --network-namespace-path="/run/netns/$tag-$host" --system-call-filter=bpf \
    --capability=CAP_NET_ADMIN,CAP_NET_RAW,CAP_BPF,CAP_IPC_LOCK,CAP_SYS_NICE \
    </dev/null >>"$dir/console" 2>&1 &
  container[$host]=$!
}
new_hosts() {
  for host in 1 2 3; do
    assemble $host
    boot $host
  done
  for host in 1 2 3; do until_true 60 "host $host is up" is_up $host; done
  say "three hosts are up"
}

# ---- the README's commands, as they stand there; only the build is left out, and the load is shorter ----
readme_blocks() {
  awk -v fence='```'"$1" '/^## / { here = $0 == "## Install and load-test" }
    /^```/ { inside = here && $0 == fence; next } inside' README.md
}
mapfile -t readme < <(readme_blocks sh)
[ ${#readme[@]} = 8 ] || fail "the README has ${#readme[@]} commands for systemd, and this test runs 8"
typed() { on "$1" bash -c "cd && $2" >"$work/typed-$1" 2>&1 || fail "host $1: $2: $(cat "$work/typed-$1")"; }
new_hosts
# The hosts have no checkout. So the package is built here, with a `cargo` that gives PROGRAM, and copied to them.
# shellcheck disable=SC2317,SC2329 # `eval` calls them.
old=$(
  export CARGO_TARGET_DIR=$work/target program
  cargo() { [ "$*" = "build --profile dist --locked" ] && install -D "$program" "$CARGO_TARGET_DIR/dist/ordain"; }
  export -f cargo
  eval "${readme[0]}"
) || fail "${readme[0]}"
for host in 1 2 3; do
  cp "$old" "$work/$host/root/root/"
  typed $host "${readme[1]}"
done
typed 1 "${readme[2]}"
etc=$work/1/root/etc/ordain
for host in 2 3; do cp -p "$etc/ordain.toml" "$etc/cluster.key" "$work/$host/root/etc/ordain/"; done
# Each `systemctl` returns when all three servers run.
starts=()
for host in 1 2 3; do
  typed $host "${readme[3]//1/$host}" &
  starts+=($!)
done
for start in "${starts[@]}"; do wait "$start"; done
verdict=$(readme_blocks text | sed -n 1p)
has_verdict() { on 1 bash -c "${readme[4]}" | grep -F "$verdict"; }
until_true 60 "the status says '${verdict:?the README quotes none}'" has_verdict
typed 1 "${readme[5]/--duration 30s/--duration 2s}"
typed 1 "${readme[6]}"
grep -q 'p99.* log$' "$work/typed-1" || fail "hist show prints no table: $(cat "$work/typed-1")"
typed 1 "${readme[7]}"
say "the README's commands install a cluster that orders"
for host in 1 2 3; do
  kill -KILL "${leader[$host]}"
  wait "${container[$host]}" || true
  umount "$work/$host/root"
  rm -r "${work:?}/$host"
done
new_hosts

# ---- install ----
new=$(systemd/package.sh --binary "$program" --version 1.0.1)
for host in 1 2 3; do cp "$old" "$new" "$work/$host/root/root/"; done
install() { on "$1" dpkg -i "/root/$(basename "$2")"; }
begun=$(now)
for host in 1 2 3; do install $host "$old" >"$work/install-$host" 2>&1 || fail "$(cat "$work/install-$host")"; done
installed=$(since "$begun")
grep -q 'ordain init' "$work/install-1" || fail "the installation does not say what to do next"
# These hosts are containers, which cannot change the limits of socket buffers. That must harm nothing.
on 1 systemctl is-active --quiet ordain-buffers.service || fail "the unit for socket buffers fails in a container"
on 1 systemctl show --property=Wants sysinit.target | grep ordain-buffers >/dev/null || fail "no buffers at boot"
[ -z "$(on 1 systemctl list-units --plain --no-legend 'ordain@*')" ] || fail "the installation started a server"
on 1 systemd-analyze verify --man=no ordain@1.service ordain-tune.service ordain-buffers.service \
  ordain-gateway@shop.service ordain-standby@site-b.service 2>"$work/verify" || fail "$(cat "$work/verify")"
[ ! -s "$work/verify" ] || fail "systemd-analyze verify: $(cat "$work/verify")"
# The rating counts adjtimex three times as a way to set the clock. Without CAP_SYS_TIME, the call can only read.
on 1 systemd-analyze security --no-pager --offline=true --threshold=21 /usr/lib/systemd/system/ordain@.service \
  >"$work/security" 2>&1 || fail "$(tail -1 "$work/security")"
on 1 systemd-analyze security --no-pager --offline=true --threshold=16 /usr/lib/systemd/system/ordain-gateway@.service \
  >"$work/security" 2>&1 || fail "the gateway: $(tail -1 "$work/security")"
on 1 systemd-analyze security --no-pager --offline=true --threshold=16 /usr/lib/systemd/system/ordain-standby@.service \
  >"$work/security" 2>&1 || fail "the standby: $(tail -1 "$work/security")"

# ---- what goes wrong is logged, with its fix ----
told() {
  on "$1" systemctl start "ordain@$2" 2>/dev/null && fail "ordain@$2 started although: $3"
  until_true 60 "the log of ordain@$2 has the error '$3'" log_has "$1" "$2" "$3" err
  on "$1" systemctl reset-failed "ordain@$2"
}
# With -q, grep would end at the first match, and journalctl could fail the pipe with SIGPIPE.
log_has() { on "$1" journalctl -u "ordain@$2" -p "${4:-debug}" -o cat | grep -e "$3" >/dev/null; }
told 1 1 'ordain init'
begun=$(now)
on 1 ordain init /etc/ordain --hosts 10.0.0.1,10.0.0.2,10.0.0.3 >/dev/null 2>&1
sed -i 's/^# profile = "standard"/profile = "laptop"/' "$etc/ordain.toml"
for host in 2 3; do cp -p "$etc/ordain.toml" "$etc/cluster.key" "$work/$host/root/etc/ordain/"; done
chmod 644 "$etc/cluster.key"
told 1 1 'chmod 600'
chmod 600 "$etc/cluster.key"
told 1 7 'servers 1 to 3'
for host in 1 2 3; do on "$host" ordain new-instance --id "$host" >/dev/null; done

# ---- a busy port is tried again ----
on 1 systemd-run -q --unit=squatter ordain serve --id 1 --set state_dir=/run/squatter
until_true 60 "the port is taken" on 1 test -e /run/squatter/server-1.stats
on 1 systemctl start --no-block ordain@1
until_true 60 "the log has the error of the busy port" log_has 1 1 'the port is in use' err
on 1 systemctl stop squatter
until_true 60 "server 1 starts once its port is free" on 1 test -e /var/lib/ordain/state-1/server-1.stats
on 1 systemctl stop ordain@1

# ---- the first host waits for the others, past its start timeout ----
for host in 1 2 3; do
  mkdir -p "$work/$host/root/run/systemd/system/ordain@.service.d"
  on $host sh -c 'mkdir -p /run/systemd/system/ordain@.service.d
    printf "[Service]\nTimeoutStartSec=5\nWatchdogSec=4\n" >/run/systemd/system/ordain@.service.d/test.conf
    systemctl daemon-reload; systemctl -q enable ordain@'$host
done
on 1 systemctl start --no-block ordain@1
sleep 6
[ "$(on 1 systemctl show -P ActiveState ordain@1)" = activating ] || fail "the first server does not wait for others"
on 1 systemctl show -P StatusText ordain@1 | grep -q 'waiting for' || fail "the status does not say that it waits"
begun_start=$(now)
on 2 systemctl start --no-block ordain@2
on 3 systemctl start ordain@3
client() { ip netns exec "$tag-client" "$program" "$@"; }
client order --config "$etc/ordain.toml" --participants 4200000001,4200000002 >/dev/null || fail "no transaction was ordered"
say "installed in $installed ms on three hosts; ordered $(since "$begun_start") ms after the second server's start"
is_member() {
  [ "$(on "$1" systemctl show -P ActiveState "ordain@$1")" = active ] &&
    on "$1" systemctl show -P StatusText "ordain@$1" | grep -q '^ordering: member'
}
for host in 1 2 3; do until_true 60 "server $host is a member" is_member $host; done

# ---- a gateway, as docs/develop/http.md installs it ----
gateway_page() {
  awk -v fence='```'"$1" '/^## / { here = $0 == "## Run a gateway" }
    /^```/ { inside = here && $0 == fence; next } inside' docs/develop/http.md
}
gateway_says() { on 3 journalctl -u ordain-gateway@shop -o cat | grep -e "$1" >/dev/null; }
gateway_pid() { on 3 systemctl show -P MainPID ordain-gateway@shop; }
gateway_orders() {
  local curl=(ip netns exec "$tag-3" curl --silent --fail --noproxy '*') url=http://127.0.0.1:7080/v1 token
  curl+=(-H "Authorization: Bearer $(cat "$work/3/root/etc/ordain/shop.secret")")
  token=$("${curl[@]}" "$url/retry-token") &&
    "${curl[@]}" "$url/send?participants=12" -d '' -H "Idempotency-Key: $(now)" -H "Ordain-Retry-Token: $token"
}
on 3 systemctl start ordain-gateway@shop 2>/dev/null && fail "a gateway started without its files"
until_true 60 "the gateway's log names the missing key" gateway_says /etc/ordain/shop.key
on 3 systemctl stop ordain-gateway@shop
typed 3 "set -e; $(gateway_page sh)"
for host in 1 2; do
  cp -p "$work/3/root/etc/ordain/ordain.toml" "$work/$host/root/etc/ordain/"
  on $host systemctl reload 'ordain@*' || fail "host $host does not reload the gateway's rights"
done
until_true 60 "the gateway orders" gateway_orders
was=$(gateway_pid)
on 3 grep -q '^CapBnd:.0*$' "/proc/$was/status" || fail "the gateway can gain capabilities"
user=$(on 3 stat -c %u "/proc/$was")
if [ "$user" = 0 ] || [ "$user" = "$(on 3 id -u ordain)" ]; then fail "the gateway has no user of its own"; fi
on 3 systemctl kill -s KILL --kill-who=main ordain-gateway@shop
is_other_gateway() { [ "$(gateway_pid)" != "$was" ] && gateway_orders; }
until_true 60 "the gateway is back after SIGKILL" is_other_gateway
on 3 systemctl stop ordain-gateway@shop
[ "$(on 3 systemctl show -P Result ordain-gateway@shop)" = success ] || fail "the gateway does not stop cleanly"
chmod 644 "$work/3/root/etc/ordain/shop.secret"
on 3 systemctl start ordain-gateway@shop 2>/dev/null && fail "a gateway started with a secret that all can read"
until_true 60 "the gateway's log has the fix" gateway_says 'chmod 600'
on 3 systemctl stop ordain-gateway@shop
chmod 600 "$work/3/root/etc/ordain/shop.secret"
# An application's host has no configuration, only the list of servers.
gateway_page ini >"$work/3/root/etc/ordain/shop.env"
on 3 mv /etc/ordain/ordain.toml /root/
on 3 systemctl start ordain-gateway@shop || fail "the gateway does not start from a list of servers"
on 3 mv /root/ordain.toml /etc/ordain/
until_true 60 "the gateway orders with a list of servers" gateway_orders
say "the manual's commands install a gateway that orders"
# A client with the old key would keep the change of the cluster key from ending.
on 3 systemctl stop ordain-gateway@shop

# ---- a standby; host 3 stands in for the second site ----
standby=ordain-standby@site-b
standby_dir=/var/lib/ordain-standby/site-b
standby_says() { on 3 journalctl -u $standby -o cat | grep -e "$1" >/dev/null; }
standby_shows() { on 3 systemctl show -P "$1" $standby; }
standby_follows() {
  client order --config "$etc/ordain.toml" --participants 4200000001 >/dev/null &&
    until_true 60 "the standby has all" has_standby_all
}
has_standby_all() { on 1 ordain participant list --json | grep '"site-b"' | grep '"transactions":0[,}]'; }
on 3 systemctl start $standby 2>/dev/null && fail "a standby started without its configuration"
until_true 60 "the standby's log names the missing file" standby_says /etc/ordain/primary.toml
on 3 cp /etc/ordain/ordain.toml /etc/ordain/primary.toml
echo 'ORDAIN_OPTIONS=--size 1GiB' >"$work/3/root/etc/ordain/standby-site-b.env"
on 3 systemctl -q enable --now $standby || fail "the standby does not start"
standby_follows || fail "the standby does not follow"
was=$(standby_shows MainPID)
on 3 grep -q '^CapBnd:.0*$' "/proc/$was/status" || fail "the follower can gain capabilities"
on 3 nsenter -t "$was" -m test -e /var/lib/ordain/state-3 && fail "the follower sees a server's state"
on 3 systemctl kill -s KILL --kill-who=main $standby
standby_follows || fail "the follower is not back after SIGKILL"
on 3 systemctl stop $standby
[ "$(standby_shows Result)" = success ] || fail "the follower does not stop cleanly"
# Root fails over during a split, for which a network of its own stands. Afterwards the follower finds the first site.
typed 3 "sed 's/10.0.0./10.0.0.10/' /etc/ordain/ordain.toml >/etc/ordain/elsewhere.toml"
parent=$(on 1 ordain status --json | grep -o '"instance":"[0-9a-f]*"' | cut -d '"' -f 4 | sort -u)
typed 3 "unshare --net ordain restore $standby_dir --config /etc/ordain/elsewhere.toml --yes $parent \
  --set state_dir=/root/elsewhere-{id} --out successor"
on 3 systemctl start --no-block $standby
until_true 60 "the follower reports the first site" standby_says 'TWO CLUSTERS'
until_true 60 "the follower's unit stays failed" on 3 systemctl is-failed $standby
on 3 systemctl reset-failed $standby
on 1 ordain participant remove all --cursor site-b >/dev/null
say "a standby follows, and reports a first site that runs after a failover"

# ---- a cleaner removes the state directory ----
on 2 mv /var/lib/ordain/state-2 /var/lib/ordain/gone
on 2 rm -r /var/lib/ordain/gone
until_true 60 "the log warns of the removed files" log_has 2 2 'damaged, and have been rewritten' warning
on 2 test -s /var/lib/ordain/state-2/instance || fail "the instance file is not back"
until_true 60 "the log has the error of the removed journal" log_has 2 2 'journal.*does not vote any more' err
log_has 2 2 'ready: instance' warning && fail "a line of information has the priority of a warning"

# Loads the cluster for SECONDS, with any further options. `end_load` waits for that, and sees that nothing was lost and that service is back.
begin_load() {
  client load --config "$etc/ordain.toml" --rate "$rate" --duration "$1s" --trace "$work/trace" --json "${@:2}" \
    >"$work/load.json" 2>"$work/load.err" &
  load=$!
}
end_load() {
  wait $load || fail "the load ended with $?: $(cat "$work/load.err")"
  "$program" verify "$work/trace" >/dev/null || fail "the order is contradicted"
  python3 - "$work/load.json" "$1" <<'END' || fail "requests were lost"
import json, sys
load = json.load(open(sys.argv[1]))
print("systemd test: %s: %d offered, %d unanswered, refused %s, longest gap %s ms" %
      (sys.argv[2], load["offered"], load["unanswered"], load["refused"], load["longest_gap_ms"]["overall"]))
sys.exit(load["unanswered"] != 0)
END
  python3 tests/systemd/served.py ip netns exec "$tag-client" \
    "$program" load --config "$etc/ordain.toml" --rate "$rate" --duration 2s --json || fail "service is not back"
}

# ---- killed, hung, rebooted under load ----
begin_load 16
pid() { on "$1" systemctl show -P MainPID "ordain@$1"; }
is_other() { [ "$(pid "$1")" != "$2" ] && is_member "$1"; }
sleep 2
was=$(pid 2)
begun=$(now)
on 2 systemctl kill -s KILL --kill-who=main ordain@2
until_true 60 "server 2 is back after SIGKILL" is_other 2 "$was"
say "killed: a member again after $(since "$begun") ms"
was=$(pid 3)
on 3 systemctl kill -s STOP --kill-who=main ordain@3
until_true 60 "server 3 is back after it hung" is_other 3 "$was"
until_true 60 "the log says that the watchdog ended server 3" log_has 3 3 '[Ww]atchdog'
for host in 1 2; do
  log_has $host $host '[Ww]atchdog timeout' && fail "the watchdog ended server $host too"
done
say "hung: ended by the watchdog, and a member again"

# The container ends when its system reboots; who keeps it starts it again.
on 1 systemctl reboot
wait "${container[1]}" || true
boot 1
has_rebooted() { is_up 1 && is_member 1; }
until_true 60 "host 1 is back after a reboot, and its server a member" has_rebooted
say "rebooted host 1: its server is a member again"
end_load "killed, hung, rebooted"

# ---- the cluster key is changed under load, without a restart ----
before="$(pid 1) $(pid 2) $(pid 3)"
key() { on 1 ordain key "$@" 2>"$work/key" || fail "ordain key $*: $(cat "$work/key")"; }
roll_out() {
  for host in 2 3; do cp -p "$etc/cluster.key" "$work/$host/root/etc/ordain/"; done
  for host in 1 2 3; do on $host systemctl reload 'ordain@*' || fail "host $host does not reload"; done
  on 2 ordain status --check >"$work/check" || fail "$(cat "$work/check")"
}
is_loaded() { [ -s "$work/trace" ]; }
rm "$work/trace"
begin_load 6
until_true 60 "the load runs" is_loaded
key add && roll_out
key switch && roll_out
kill -0 $load || fail "the load ended before the key was switched"
end_load "added a key and switched to it"
rm "$work/trace"
begin_load 10
until_true 60 "the load runs" is_loaded
until_true 60 "the change may end" on 1 ordain key end --quiet-for 2s
roll_out
# The copy that systemd handed over at the start holds the old key, and must not come back.
on 1 systemctl kill -s HUP --kill-who=main ordain@1
until_true 60 "SIGHUP alone points to systemctl" log_has 1 1 'systemctl reload'
for bad in half-written "$(printf 'ab%.0s' {1..32})"; do
  echo "$bad" >"$work/2/root/etc/ordain/cluster.key"
  on 2 systemctl reload ordain@2 2>/dev/null && fail "the reload of the key file '$bad' succeeded"
done
until_true 60 "the log says why the reload failed" log_has 2 2 "another cluster's"
kill -0 $load || fail "the load ended before the key change"
roll_out
end_load "removed the old key"
[ "$before" = "$(pid 1) $(pid 2) $(pid 3)" ] || fail "the key change restarted a server"
on 1 ordain status --check --set key=cluster.key.previous | grep -q "yet reached this host's key file$" ||
  fail "the servers still have the old key"

# The cluster key has changed, so the gateway needs a new key too.
on 3 sh -c 'rm /etc/ordain/shop.key && ordain keygen --client shop /etc/ordain/shop.key' >/dev/null 2>&1
on 3 systemctl start ordain-gateway@shop
until_true 60 "the gateway orders with its new key" gateway_orders

# ---- upgraded under load ----
begin_load 6
before="$(pid 1) $(pid 2) $(pid 3)"
for host in 1 2 3; do install $host "$new" >"$work/upgrade-$host" 2>&1 || fail "$(cat "$work/upgrade-$host")"; done
[ "$before" = "$(pid 1) $(pid 2) $(pid 3)" ] || fail "the upgrade restarted a server"
grep -q "systemctl restart ordain-gateway@shop.service" "$work/upgrade-3" || fail "the upgrade overlooks the gateway"
grep -q "systemctl restart ordain@1.service" "$work/upgrade-1" || fail "the upgrade does not say how to go on"
for host in 1 2 3; do
  until_true 60 "a server may be stopped" on $host ordain status --check
  begun=$(now)
  on $host sh -c "ordain config check >/dev/null && systemctl restart ordain@$host"
  say "restarted server $host: a member again after $(since "$begun") ms"
done
for host in 1 2 3; do until_true 60 "server $host is a member" is_member $host; done

end_load "upgraded one host after the other"

# ---- all units are restarted at once, as Ansible does by default ----
instance() { on "$1" sed -n 's/^instance //p' "/var/lib/ordain/state-$1/instance"; }
first=$(instance 1)
numbers_at() { client order --config "$etc/ordain.toml" --participants 4200000003 --tx "$1" --timeout 60s | grep '^ *number'; }
# Runs `systemctl` with these arguments for all units at once, under load.
all_at_once() {
  local what=$1 tx before was=() commands=()
  shift
  tx=$(printf %032x "$(now)")
  before=$(numbers_at "$tx") || fail "no transaction was ordered"
  rm "$work/trace"
  begin_load 4 --warmup 0s --timeout 60s
  until_true 60 "the load runs" is_loaded
  for host in 1 2 3; do was[host]=$(pid $host); done
  begun=$(now)
  for host in 1 2 3; do
    on $host systemctl "$@" ordain@$host &
    commands+=($!)
  done
  for command in "${commands[@]}"; do wait "$command" || fail "$what: systemctl failed"; done
  for host in 1 2 3; do until_true 60 "server $host is back" is_other $host "${was[host]}"; done
  say "$what: all are members again after $(since "$begun") ms"
  end_load "$what"
  for host in 1 2 3; do [ "$(instance $host)" = "$first" ] || fail "$what: server $host has another instance"; done
  [ "$(numbers_at "$tx")" = "$before" ] || fail "$what: a retry got another number"
}
journals_are() { [ "$(on 1 ordain status --json | grep -c "\"journal\":{\"state\":\"$1\"")" = 3 ]; }
until_true 60 "init has turned the journals on" journals_are synced
all_at_once "restarted at once, journal on" restart
all_at_once "killed at once, journal on" kill -s KILL --kill-who=main
for host in 1 2 3; do on $host sed -i '/^\[journal\]/,/^on = /s/^on = true/on = false/' /etc/ordain/ordain.toml; done
all_at_once "restarted at once, to turn the journal off" restart
until_true 60 "the journals are off" journals_are off
all_at_once "restarted at once, journal off" restart

# ---- two of three lose their memory: the steps of docs/operate/durability.md ----
for host in 2 3; do on $host systemctl kill -s STOP --kill-who=main ordain@$host; done
for host in 2 3; do on $host systemctl kill -s KILL --kill-who=main ordain@$host; done
until_true 60 "the survivor's log asks for a backup" log_has 1 1 'is lost.*ordain backup' err
on 1 ordain query stream --server 1 --json >"$work/export" || fail "the survivor cannot be read"
[ -s "$work/export" ] || fail "the export is empty"
lost=$(instance 1)
for host in 1 2 3; do on $host systemctl stop ordain@$host; done
for host in 1 2 3; do
  on $host sh -c "umask 077; ordain new-instance --id $host --yes $lost && systemctl start --no-block ordain@$host" \
    >/dev/null || fail "new-instance on host $host"
done
for host in 1 2 3; do until_true 60 "server $host is a member of a new instance" is_member $host; done
say "lost: $(wc -l <"$work/export") records exported from the survivor, and a new instance begun"

# ---- tuning, and the way back ----
unit=/etc/systemd/system/ordain@.service.d/50-tune.conf
on 2 ordain tune apply dedicated >"$work/apply" 2>&1 || true
on 2 test -e $unit || fail "tune apply wrote no drop-in: $(cat "$work/apply")"
on 2 test ! -e "${unit%/*}/51-af-xdp.conf" || fail "tune apply gave the rights for AF_XDP unasked"
on 2 ordain tune apply dedicated --stage af_xdp >"$work/apply" 2>&1 || fail "$(cat "$work/apply")"
# The operator's own drop-in adds to it. A file stands in for the device that only some hypervisors offer.
on 2 sh -c 'printf "[Service]\nEnvironment=\"ORDAIN_OPTIONS=--set engine.path=af_xdp --set engine.fifo_priority=7\"\n" \
    >/etc/systemd/system/ordain@.service.d/override.conf
  echo VCLK >/dev/vmclock0 && chgrp ordain /dev/vmclock0 && chmod 640 /dev/vmclock0
  systemctl daemon-reload && systemctl restart ordain@2'
on 2 ps -ww -o args= -p "$(pid 2)" | grep -q 'engine.fifo=true.*engine.fifo_priority=7' ||
  fail "the server lacks the options of the tuning or of the operator"
[ "$(on 2 nsenter -t "$(pid 2)" -m setpriv --reuid ordain --regid ordain --clear-groups cat /dev/vmclock0)" = VCLK ] ||
  fail "the server cannot read /dev/vmclock0"
on 2 systemctl show -P DeviceAllow ordain@2 | grep '/dev/vmclock0 r' >/dev/null || fail "/dev/vmclock0 is not allowed"
[ "$(on 2 systemctl show -P MemorySwapMax ordain@2)" = 0 ] || fail "the server may be swapped"
log_has 2 2 'memory is locked' || fail "the server has not locked its memory"
log_has 2 2 'af_xdp copy on e0' || fail "the tuned unit does not use AF_XDP"
on 2 grep -q '^CapPrm:.0*804000$' "/proc/$(pid 2)/status" || fail "the server has more than CAP_IPC_LOCK and CAP_SYS_NICE"
has_bypassed() { on 2 ordain status --json | grep '"bypass_received":[1-9]' | grep '"bypass_sent":[1-9]'; }
until_true 60 "datagrams bypass the stack" has_bypassed
for relation in Wants After; do
  on 2 systemctl show -P $relation ordain-tune | grep -q network-online || fail "tuning does not wait for the network"
done
on 2 ordain tune revert >"$work/revert" 2>&1 || fail "$(cat "$work/revert")"
on 2 test ! -e $unit -a ! -e "${unit%/*}/51-af-xdp.conf" || fail "tune revert left a drop-in"

# ---- removed ----
until_true 60 "the gateway has followed the cluster into the new order" gateway_orders
on 3 dpkg --purge ordain >"$work/purge" 2>&1 || fail "$(cat "$work/purge")"
for left in /etc/ordain /var/lib/ordain /var/lib/ordain-tune /usr/bin/ordain /usr/share/ordain \
  /usr/lib/systemd/system/sysinit.target.wants/ordain-buffers.service; do
  on 3 test ! -e $left || fail "purging leaves $left"
done
[ "$(gateway_pid)" = 0 ] || fail "purging leaves the gateway running"
[ -z "$(on 3 find /etc/systemd/system -name 'ordain-gateway@*')" ] || fail "purging leaves the gateway enabled"
[ -n "$(on 3 find /var/lib -path '/var/lib/ordain-purged.*' -name '*.journal')" ] || fail "purging deleted the saved state"
[ -z "$(on 3 find /etc/systemd/system -name 'ordain-standby@*')" ] || fail "purging leaves the standby enabled"
[ -n "$(on 3 find $standby_dir -name '*.backup' -user root)" ] || fail "purging deleted the standby"
on 3 getent passwd ordain >/dev/null && fail "purging leaves the user ordain"
client order --config "$etc/ordain.toml" --participants 4200000001,4200000002 >/dev/null || fail "the others do not go on without host 3"
say "removed from host 3; the others go on"
say "passed"
