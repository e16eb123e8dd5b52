#!/usr/bin/env bash
# Measures what `pytasks bench` cannot: memory, idle CPU and lost leaders, with three nodes on this
# machine. Linux only. Takes about three minutes. For long queues and large states, see growth.py.
set -euo pipefail

pytasks=${PYTASKS:-$(cd "$(dirname "$0")/../.." && pwd)/pytasks}
base=${BENCH_PORT:-19080} # HTTP ports are base, base+1, base+2; the others 100 and 200 above
kills=${BENCH_KILLS:-20}
dir=$(mktemp -d)
pids=()

url() { echo "http://127.0.0.1:$((base + $1))"; }
urls="$(url 0),$(url 1),$(url 2)"

cleanup() {
	for pid in "${pids[@]}"; do kill -9 "$pid" 2>/dev/null || true; done
	for pid in "${pids[@]}"; do wait "$pid" 2>/dev/null || true; done
	rm -rf "$dir"
}
trap cleanup EXIT
trap 'exit 130' INT TERM

start() {
	local i=$1
	"$pytasks" start --name "n$i" --data-dir "$dir/$i" --bootstrap-expect 3 --cpus 2 --anonymous read \
		--join "127.0.0.1:$((base + 100)),127.0.0.1:$((base + 101)),127.0.0.1:$((base + 102))" \
		--http "127.0.0.1:$((base + i))" --gossip "127.0.0.1:$((base + 100 + i))" --cluster "127.0.0.1:$((base + 200 + i))" \
		>>"$dir/$i.log" 2>&1 &
	pids[i]=$!
}

now() { date +%s%N; }
ms_since() { echo $((($(now) - $1) / 1000000)); }

await_ready() {
	for _ in $(seq 2000); do
		if curl -fs -o /dev/null "$(url "$1")/readyz"; then return; fi
		sleep 0.01
	done
	echo "node n$1 did not become ready: see its log" >&2
	tail -n 20 "$dir/$1.log" >&2
	exit 1
}

rss() { awk '/^VmRSS/ {print int($2 / 1024)}' "/proc/${pids[$1]}/status"; }
cpu_ns() { cat "/proc/${pids[$1]}"/task/*/schedstat | awk '{s += $1} END {print s}'; }
leader() { curl -fs "$(url "$1")/cluster" | grep -o '"leader":"n[0-9]' | tail -c 2; }
bench() { "$pytasks" bench --addr "$urls" --verify none "$@" 2>/dev/null | grep -E '^end to end' | awk '{print $4}'; }

for i in 0 1 2; do start "$i"; done
for i in 0 1 2; do await_ready "$i"; done

sleep 3
for i in 0 1 2; do before[i]=$(cpu_ns "$i"); done
sleep 20
printf 'idle, CPU of each node            '
for i in 0 1 2; do awk -v a="${before[i]}" -v b="$(cpu_ns "$i")" 'BEGIN {printf "%.1f %%  ", (b - a) / 200000000}'; done
printf 'of one core\n'

rate=$(bench --tasks 100000 --connections 64)
printf 'after 100,000 tasks (%s)     %d MB resident, three nodes together\n' "$rate" $(($(rss 0) + $(rss 1) + $(rss 2)))

took=()
for _ in $(seq "$kills"); do
	for i in 0 1 2; do await_ready "$i"; done
	sleep 2
	lead=$(leader 0)
	other=$(((lead + 1) % 3))
	kill -9 "${pids[lead]}"
	t=$(now)
	wait "${pids[lead]}" 2>/dev/null || true
	until curl -fs -m 5 -o /dev/null -H 'Content-Type: application/json' -d '{"type":"test.main.add","args":{"x":1,"y":2}}' "$(url "$other")/task"; do
		sleep 0.02
	done
	took+=("$(ms_since "$t")")
	start "$lead"
done
printf '%s\n' "${took[@]}" | sort -n >"$dir/took"
printf 'kill -9 of the leader, %2d times   next write after %d ms (median), %d ms (p95), %d ms (max)\n' "$kills" \
	"$(sed -n "$(((kills + 1) / 2))p" "$dir/took")" "$(sed -n "$(((kills * 95 + 99) / 100))p" "$dir/took")" "$(tail -n 1 "$dir/took")"
