# The chapters of the guided tour. ./demo sources this file, and provides the functions that start and stop a mesh.
# shellcheck shell=bash disable=SC2154 # ./demo sets the variables.

hot_fleet=(--peers 6 --shards 60 --load hot-peer)

# Prints the arguments as one would type them.
typed() {
    local arg line=''
    for arg in "$@"; do
        [[ $arg =~ ^[A-Za-z0-9_./:=@,-]+$ ]] || arg="'$arg'"
        line+=" $arg"
    done
    printf '%s%s%s\n' "$dim\$" "$line" "$plain"
}

# Prints a command, then runs it.
show() {
    typed "$@"
    "$@" || fail "the command failed (exit code $?)"
}

# show_at ENDPOINT COMMAND...: prints a command, then runs it against one node.
show_at() {
    local endpoint=$1
    shift
    typed "MESH_ENDPOINTS=$endpoint" "$@"
    MESH_ENDPOINTS=$endpoint "$@" || fail "the command failed (exit code $?)"
}

now_ms() { date +%s%3N; }

# Succeeds if three peers own the sample's shards, and no plan still moves them.
keys_are_shared() {
    [[ $(mesh shards list --namespace visits -o json | grep -o '"owner": *"[^"]\+"' | sort -u | wc -l) -eq 3 ]] &&
        [[ -z $(mesh shards rebalance list --state executing -o name) ]]
}

# Shows the owner of the key "home", and sets owner and token.
locate_home() {
    local shard
    typed mesh shards locate visits home
    shard=$(mesh shards locate visits home) || fail "the key could not be located."
    tell "$shard"
    owner=$(sed -n 's/^owner: *//p' <<<"$shard") token=$(sed -n 's/^token: *//p' <<<"$shard")
}

# visit_home PORT: shows an agent's response for the page "home", and sets count and process. The machine may lack curl.
visit_home() {
    local body
    body=$({ printf 'GET /pages/home HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n' >&3 &&
        timeout 30 sed '1,/^\r$/d' <&3; } 3<>"/dev/tcp/127.0.0.1/$1") || fail "the agent on port $1 did not respond."
    tell "GET http://127.0.0.1:$1/pages/home  ->  $body"
    [[ $body =~ ^visit\ ([0-9]+)\ .*\ ([0-9]+)$ ]] || fail "that is no response of the service."
    count=${BASH_REMATCH[1]} process=${BASH_REMATCH[2]}
}

tour_service() {
    local n port count process owner token old_owner old_token survivor killed took story deadline=$((SECONDS + 60))
    chapter "A web server that knows nothing of MeshKit (samples/visits) runs three times, each under an agent"
    for n in 1 2 3; do start_agent "$n" --cache restart; done
    until keys_are_shared; do
        [[ $SECONDS -lt $deadline ]] || fail "the three processes do not share the keys."
        sleep 0.2
    done
    show mesh namespaces get visits
    chapter "Each process counts visits in its own memory. Any agent sends a request to the one process that owns its page"
    n=0
    for port in "${!agent_pids[@]}"; do
        visit_home "$port"
        [[ $count -eq $((++n)) ]] || fail "that should be visit $n."
    done
    locate_home
    old_owner=$owner old_token=$token
    for port in "${!agent_pids[@]}"; do [[ $owner == *-$port ]] || survivor=$port; done
    chapter "Kill that process. Its agent reports the exit, so its keys move at once and never have two owners"
    killed=$(now_ms)
    show kill -9 "$process"
    # A request that reaches the process while it dies would get 502.
    while kill -0 "$process" 2>/dev/null && [[ $SECONDS -lt $deadline ]]; do sleep 0.01; done
    visit_home "$survivor"
    took=$(($(now_ms) - killed))
    locate_home
    [[ -n $owner && $owner != "$old_owner" ]] || fail "the key has no new owner."
    printf '%s\n' "$old_token" "$token" | sort --check=quiet --unique --version-sort ||
        fail "the fencing token went from $old_token to $token, and should have risen."
    tell "A new owner served the key $took ms after the kill. It counts from 1, because MeshKit does not copy data."
    tell "The fencing token rose from $old_token to $token, so a store can refuse a late write of the old owner."
    chapter "Later, ask why the key was down. The mesh derives the answer from its history"
    typed mesh why visits home
    story=$(mesh why visits home) || fail "the key's past could not be read."
    tell "$story"
    [[ $story == *"owner_crashed: $old_owner "* ]] || fail "that should name the crash of $old_owner."
    tell "The tour continues with an empty mesh."
}

# wait_for_awake_keys N: waits until the mesh counts that many processes of the sample.
wait_for_awake_keys() {
    local deadline=$((SECONDS + 60))
    until mesh services get visits -o json | grep -Eq "\"awakeKeys\": *$1\b"; do
        [[ $SECONDS -lt $deadline ]] || fail "the service should have $1 awake keys."
        sleep 0.2
    done
}

tour_per_key() {
    local n port count process owner token first shard other deadline=$((SECONDS + 60))
    chapter "With --per-key, each page gets a process of its own. None runs until its first request"
    for n in 1 2 3; do start_agent "$n" --per-key --idle 8s; done
    until keys_are_shared; do
        [[ $SECONDS -lt $deadline ]] || fail "the three agents do not share the keys."
        sleep 0.2
    done
    for port in "${!agent_pids[@]}"; do visit_home "$port"; done
    [[ $count -eq 3 ]] || fail "that should be visit 3."
    first=$process
    wait_for_awake_keys 1
    show mesh services

    chapter "Move the page's shard. Its process exits before the next owner may start another"
    locate_home
    shard=$(mesh shards locate visits home -o json | sed -nE 's/^ *"shard": *([0-9]+).*/\1/p' | head -n 1)
    other=$(mesh peers list -o name | sed 's|^peer/||' | grep -vxF "$owner" | head -n 1)
    show mesh shards move "visits/$shard" --to "$other" --yes --wait
    ! kill -0 "$first" 2>/dev/null || fail "process $first should have exited."
    tell "Process $first has exited. The next request wakes the page at its new owner."
    visit_home "$port"

    chapter "After 8 s without a request, the page goes to sleep. A sleeping key costs nothing, not even a record in the mesh"
    while kill -0 "$process" 2>/dev/null; do
        [[ $SECONDS -lt $((deadline + 60)) ]] || fail "process $process should have exited."
        sleep 0.2
    done
    wait_for_awake_keys 0
    tell "Process $process has exited, and no key is awake. The tour continues with an empty mesh."
}

# Sends up to 200 requests a second through all agents. While the file "hot" exists, 6 of 10 ask for the page "home".
# It writes its number of requests to the file "sent", and ends at the first that fails.
send_previews() {
    local n page status ports=("${!agent_pids[@]}")
    # A read from this pipe is a pause that starts no process.
    exec 4<> <(:)
    for ((n = 1; ; n++)); do
        page=page-$n
        [[ ! -e $data_dir/hot || $((n % 10)) -ge 6 ]] || page=home
        {
            printf 'GET /previews/%s HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n' "$page" >&3
            read -r -t 30 -d '' status <&3 || true
        } 3<>"/dev/tcp/127.0.0.1/${ports[n % ${#ports[@]}]}"
        [[ $status == 'HTTP/1.1 200 '* ]] || fail "a request failed: $status"
        [[ $((n % 100)) -ne 0 ]] || echo "$n" >>"$data_dir/sent"
        read -r -t 0.004 <&4 || true
    done
}

# await DESCRIPTION COMMAND...: waits until a command succeeds, while the visitors' requests go on.
await() {
    local deadline=$((SECONDS + 180))
    until "${@:2}"; do
        kill -0 "$visitors_pid" 2>/dev/null || fail "the requests have stopped."
        [[ $SECONDS -lt $deadline ]] || fail "$1 within 180 s."
        sleep 0.5
    done
}

home_has_readers() {
    local shard
    shard=$(mesh shards locate visits home -o json | tr -d ' \n') || fail "the key could not be located."
    [[ $shard == *'"readers":["'* ]]
}

home_has_no_readers() { ! home_has_readers; }

# Succeeds if the hottest shard has a single hash. Its range is then shown as 16 digits.
hottest_is_one_key() { [[ $(mesh shards top visits --once --limit 1) =~ \ [0-9a-f]{16}\  ]]; }

# Succeeds if no peer is above 130 % of its share.
peers_are_level() { [[ $(mesh shards top visits --once --limit 1) =~ \ ([0-9]+)% && ${BASH_REMATCH[1]} -le 130 ]]; }

tour_hot_key() {
    local n began
    chapter "A namespace needs no shard count. This one is elastic, and a hot key may get two readers"
    # Without a shards file, the agent assumes that the service saves at its exit, and gives it no other peer's keys.
    for n in 1 2 3; do start_agent "$n" --cache restart --reads GET:/previews --shards-file "$data_dir/shards-$n.json"; done
    tell "Readers leave after half of rebalance.hold. The tour shortens that from 5 minutes to 15 s."
    show mesh config set rebalance.hold=30s --yes
    chapter "Visitors send up to 200 requests a second, and 6 of 10 are for one page. Its shard splits until the key is alone"
    touch "$data_dir/hot"
    send_previews &
    visitors_pid=$! began=$SECONDS
    await "the key did not get its own shard" hottest_is_one_key
    show mesh shards top visits --once --limit 3
    tell "After $((SECONDS - began)) s the key has its own shard. No split can divide one key, so its owner is still the fullest peer."
    chapter "Previews are reads, so other peers become readers of the key. Writes and the fencing token stay with its owner"
    await "the key got no readers" home_has_readers
    tell "The key has readers after $((SECONDS - began)) s."
    await "the readers did not level the load" peers_are_level
    show mesh shards top visits --once --limit 3
    chapter "The visitors lose interest. The key cools down, and its readers leave"
    rm "$data_dir/hot"
    began=$SECONDS
    await "the readers did not leave" home_has_no_readers
    show mesh shards locate visits home
    tell "The readers left within $((SECONDS - began)) s. None of over $(tail -n 1 "$data_dir/sent") requests failed."
    tell "The tour continues with an empty mesh."
}

# Prints the load of the fleet's hot peer in percent of its fair share, from its latest heartbeat.
hot_percent() {
    mesh shards rebalance explain peer-0001 -o json | sed -nE 's/.*"percent": ([0-9]+).*/\1/p'
}

tour_rebalancer() {
    local before after deadline
    chapter "Six simulated peers serve ten shards each and report their load. One carries twice its share"
    deadline=$((SECONDS + 30))
    until before=$(hot_percent) && [[ $before -gt 120 ]]; do
        [[ $SECONDS -lt $deadline ]] || fail "peer-0001 should be hot, and is at $before% of its share."
        sleep 0.5
    done
    show mesh presence list
    chapter "The rebalancer waits before it proposes a plan, and says why"
    show mesh shards rebalance explain peer-0001
    chapter "Ask for a plan now: every move has a reason, and only the listed moves run"
    show mesh shards rebalance plan --reason 'peer-0001 is hot' --ticket OPS-16 --yes --wait --timeout 60s
    deadline=$((SECONDS + 30))
    until after=$(hot_percent) && [[ -n $after && $after -le 110 ]]; do
        [[ $SECONDS -lt $deadline ]] || fail "peer-0001 is still at $after% of its share."
        sleep 0.5
    done
    chapter "peer-0001 went from $before% to $after% of its share"
    show mesh shards rebalance explain
    tell "The tour continues with an empty mesh. To try the rebalancer yourself:"
    tell "  $TARGET_DIR/debug/meshkit-node dev --fresh ${hot_fleet[*]}"
}

# The client is configured with the first region only. It learns the second from the mesh.
tour_regions() {
    local pid killed port count process visits deadline=$((SECONDS + 90))
    export MESH_CONTEXT=$data_dir/dev-1/context.toml
    pid=$(node_field 1 pid)
    chapter "Two regions and a witness: dev-1 takes the writes. dev-2 replicates them, and may take over by itself"
    show mesh config set replication.auto_failover=10s presence.lease=60s --yes
    start_agent 1 --cache restart
    port=${!agent_pids[*]}
    visit_home "$port"
    visits=$count
    show mesh peers register before-outage --endpoint 10.0.2.1:8443
    until mesh peers get before-outage --in-cluster dev-2 --consistency local >/dev/null 2>&1 &&
        [[ $(mesh replication status) == *armed* ]]; do
        [[ $SECONDS -lt $deadline ]] || fail "dev-2 is not ready to take over."
        sleep 0.1
    done
    show mesh replication status
    chapter "Kill the active region, and do nothing. dev-2 waits until the lease of dev-1 has expired, so the two never both write"
    show kill -9 "$pid"
    killed=$(now_ms)
    until [[ $(mesh replication status) == *'took over'* ]]; do
        [[ $SECONDS -lt $deadline ]] || fail "dev-2 did not take over."
        visit_home "$port"
        [[ $count -eq $((++visits)) ]] || fail "that should be visit $visits."
        sleep 2
    done
    show mesh peers register after-outage --endpoint 10.0.2.2:8443
    tell "That write was acknowledged $(($(now_ms) - killed)) ms after the kill. The client's configuration names only dev-1."
    visit_home "$port"
    [[ $count -eq $((++visits)) ]] || fail "that should be visit $visits."
    tell "The service answered every request, and has kept its count."
    mesh peers get before-outage >/dev/null || fail "before-outage was replicated, and is gone."
    show mesh audit list --actor system:auto-failover
    show mesh replication status
    tell "The tour continues with one region. To try failovers yourself:"
    tell "  $TARGET_DIR/debug/meshkit-node dev --fresh --regions 2"
}

tour_peers() {
    chapter "Three nodes are up: one mesh with one leader, and TLS on every connection"
    show mesh status

    chapter "Register three peers (members of your data plane)"
    show mesh peers register edge-1 --endpoint 10.0.0.1:8443 --zone a --label tier=edge
    show mesh peers register edge-2 --endpoint 10.0.0.2:8443 --zone b --label tier=edge
    show mesh peers register edge-3 --endpoint 10.0.0.3:8443 --zone c --label tier=edge
    show mesh peers list
}

tour_shards() {
    chapter "Split the keys of a namespace into shards: each has one owner, under a fencing token that only grows"
    show mesh namespaces create orders --shards 12 --replicas 1 --wait
    show mesh shards locate orders customer-17
    chapter "Simulate the loss of edge-2. A simulation changes nothing"
    show mesh shards simulate --namespace orders --without edge-2
}

tour_drain() {
    local leader=$1 other
    other=$((leader % 3 + 1))
    chapter "Drain a peer. The request goes to node $other, a follower: clients may contact any node"
    show_at "$(node_field "$other" api)" mesh peers drain edge-2 \
        --reason 'kernel update' --ticket OPS-17 --yes --wait --timeout 20s
    show mesh peers list
    show mesh operations list
    show mesh namespaces get orders
}

# Writes continue while the leader dies. Every acknowledged write must survive.
tour_failover() {
    local leader=$1 n started killed=0 took worst=0 listed
    local -a acknowledged=()
    chapter "Kill the leader (node $leader, process $(node_field "$leader" pid)) in the middle of twelve writes"
    for n in 1 2 3 4 5 6 7 8 9 10 11 12; do
        if [[ $n -eq 5 ]]; then
            tell "  kill -9 $(node_field "$leader" pid)"
            kill -KILL "$(node_field "$leader" pid)" || fail "the leader could not be killed."
            killed=$(now_ms)
        fi
        started=$(now_ms)
        mesh peers register "batch-$n" --endpoint "10.0.1.$n:8443" --request-timeout 15s >/dev/null ||
            fail "the write of batch-$n was refused (exit code $?)."
        took=$(($(now_ms) - started))
        [[ $took -le $worst ]] || worst=$took
        acknowledged+=("batch-$n")
        if [[ $n -eq 5 ]]; then
            tell "  batch-$n acknowledged $(($(now_ms) - killed)) ms after the kill"
        else
            tell "  batch-$n acknowledged after $took ms"
        fi
    done
    listed=$(mesh peers list -o name) || fail "the peers could not be listed."
    for n in edge-1 edge-2 edge-3 "${acknowledged[@]}"; do
        grep -qE "(^|/)$n\$" <<<"$listed" || fail "$n was acknowledged, and is gone."
    done
    tell "All 15 acknowledged peers are there. The slowest write took $worst ms, because the other two nodes had to elect a leader."
    show mesh status
    tell "The killed node does not restart automatically. To restart it, run in another terminal:"
    tell "  $TARGET_DIR/debug/meshkit-node --config $(node_field "$leader" config)"
}

tour_audit() {
    chapter "The audit trail has a hash-chained record of every command. The leader signs the chain every minute"
    show mesh audit list
    show mesh audit verify
}

# Runs all chapters, and leaves the last mesh running.
tour() {
    local leader
    start_mesh --service visits --nodes 1
    tour_service
    stop_mesh

    start_mesh --service visits --nodes 1
    tour_per_key
    stop_mesh

    start_mesh --service visits --elastic --readers-max 2 --nodes 1
    tour_hot_key
    stop_mesh

    start_mesh "${hot_fleet[@]}"
    tour_rebalancer
    stop_mesh

    start_mesh --service visits --regions 2 --nodes 1
    tour_regions
    stop_mesh

    start_mesh
    tour_peers
    tour_shards
    leader=$(wait_for_leader)
    tour_drain "$leader"
    leader=$(wait_for_leader)
    tour_failover "$leader"
    tour_audit
}
