#!/bin/bash
# Restarts a service behind the idempotency filter without blocking a payment: see docs/operate/restart.md.
#
#   install -m 755 deploy/restart/restart-service.sh /usr/local/bin/restart-service
#
# A pause sets one runtime key in Envoy for each cluster: either that of maintenance mode, which refuses every request, or
# that of a route which refuses only payments. A refused payment's key is released, and replays go on.
[ -n "${BASH_VERSION:-}" ] || exec bash "$0" "$@"
set -u

USAGE='usage: restart-service --admin URL [OPTION]... -- COMMAND...
       restart-service --admin URL [OPTION]... --pause | --resume

Pauses the requests to a service, waits for its running payments, runs COMMAND, and ends the pause.

  --admin URL        the admin interface of Envoy, or unix:PATH for its socket; once for each Envoy
  --cluster NAME     the cluster that your routes name; may be repeated. Default: those of "idempotency run"
  --payments-only    let other requests pass. Where Envoy has no route for that, pause all requests
  --ready URL        keep the pause until this URL of the service answers with 2xx
  --timeout SECONDS  the limit for each step: another restart, the running payments, COMMAND, --ready. Default: 130
  --pause            only pause, and wait for the running payments
  --resume           only end a pause, of either kind

Exits with 2 after a wrong option, with the status of a failed COMMAND, and with 1 after any other failure.'

MAINTENANCE_KEY=upstream.maintenance_mode
PAYMENTS_KEY=idempotency.pause
GAUGES='/stats?filter=in_flight$|rq_active$|rq_pending_active$|rq_retry$|high.remaining_'
OUTCOMES='/stats?filter=idempotency.(retained|released|outbox_dropped|service_wait_failures)'
POLL_SECONDS=0.5
SILENT=2
# How long to wait for requests that hold no claim, such as payments in shadow mode. A WebSocket would never end.
UNCLAIMED_SECONDS=4

# The PATH of a service's unit may have only that service's programs.
PATH=$PATH:/usr/bin:/bin

admins=()
named_clusters=()
# The clusters to pause: the named ones, or else those of `run`, which has the second only with gRPC.
clusters=(payments payments-grpc)
payments_only=false
ready_url=
ready_status=none
timeout=130
action=
restart_command=()
has_run_command=false
# The Envoys whose pause this run must end.
paused=()
# Those among them that have stopped answering, one in each line.
silent=
paused_at=0
locks=()
# By the index of each Envoy: the runtime keys that pause it, and the clusters whose payments it counts separately, one
# in each line; its counters from before the pause; and its GAUGES at the last look.
pause_keys=()
counted_clusters=()
outcomes_before=()
last_gauges=()

say() { echo "restart-service: $*" >&2; }

fail() {
    say "$@"
    exit 1
}

refuse_usage() {
    say "$1"
    echo "$USAGE" >&2
    exit 2
}

parse_options() {
    while (($#)); do
        case $1 in
            --admin | --cluster | --ready | --timeout)
                [[ -n ${2:-} && $2 != --* ]] || refuse_usage "$1 needs a value"
                set_option "$1" "$2"
                shift 2
                ;;
            --payments-only)
                payments_only=true
                shift
                ;;
            --pause | --resume)
                set_action "${1#--}"
                shift
                ;;
            --)
                set_action restart
                restart_command=("${@:2}")
                break
                ;;
            --help)
                echo "$USAGE"
                exit 0
                ;;
            *) refuse_usage "unknown option $1" ;;
        esac
    done

    if ((${#named_clusters[@]})); then
        clusters=("${named_clusters[@]}")
    fi

    ((${#admins[@]})) || refuse_usage '--admin is missing'
    [[ $timeout =~ ^[1-9][0-9]{0,5}$ ]] || refuse_usage '--timeout takes whole seconds, such as 130'
    case $action in
        pause) [[ -z $ready_url ]] || refuse_usage '--ready needs a command, or --resume' ;;
        resume) ;;
        *)
            ((${#restart_command[@]})) || refuse_usage 'the command is missing'
            check_ready_url
            ;;
    esac
}

# A URL that can never answer would keep the pause for the whole timeout. Without a scheme, curl takes HTTP.
check_ready_url() {
    case $ready_url in
        [Hh][Tt][Tt][Pp]://* | [Hh][Tt][Tt][Pp][Ss]://*) ;;
        /* | *://*) refuse_usage '--ready takes a whole URL, such as http://127.0.0.1:3000/healthz' ;;
    esac
}

# A socket gets its absolute path, so that runs in different folders take the same lock. With a port, unix is a host.
admin_address() {
    if [[ $1 == unix:/* ]]; then
        echo "${1#unix:}"
    elif [[ $1 == unix:* && ! $1 =~ ^unix:[0-9]+/?$ ]]; then
        echo "$(pwd -P)/${1#unix:}"
    else
        echo "$1"
    fi
}

set_option() {
    case $1 in
        --admin) admins+=("$(admin_address "$2")") ;;
        --cluster) named_clusters+=("$2") ;;
        --ready) ready_url=$2 ;;
        --timeout) timeout=$2 ;;
    esac
}

set_action() {
    [[ -z $action ]] || refuse_usage 'give only one of a command, --pause and --resume'
    action=$1
}

# Prints the position of an Envoy in `admins`, because the bash of macOS has no associative arrays.
admin_index() {
    local index=0
    until [[ ${admins[index]} == "$1" ]]; do
        index=$((index + 1))
    done
    echo "$index"
}

# fetch CURL_ARGUMENT…
fetch() { curl --disable --silent --show-error --fail --globoff --noproxy '*' --max-time 10 "$@"; }

# ask ADMIN PATH [CURL_ARGUMENT…]
ask() {
    case $1 in
        /*) fetch --unix-socket "$1" "${@:3}" "http://localhost$2" ;;
        *) fetch "${@:3}" "${1%/}$2" ;;
    esac
}

# set_keys ADMIN KEYS PERCENT. An empty PERCENT removes the keys.
set_keys() {
    local key query=
    while read -r key; do
        query+="&$key=$3"
    done <<<"$2"

    ask "$1" "/runtime_modify?${query#&}" --request POST --output /dev/null
}

# Prints the runtime keys that are at 100 percent in an Envoy, one in each line.
active_keys() {
    local runtime
    if ! runtime=$(ask "$1" /runtime); then
        say "can't read /runtime at $1"
        return 1
    fi

    # Each entry of that JSON gets a line of its own.
    tr -d ' \n' <<<"$runtime" | tr '}' '\n' | grep -F '"final_value":"100"' | sed -n 's/.*"\([^"]*\)":{.*/\1/p'
}

# Prints the clusters that an Envoy pauses in either way, one in each line.
paused_clusters() {
    local keys
    keys=$(active_keys "$1") || return 1
    sed -nE "s/^($MAINTENANCE_KEY|$PAYMENTS_KEY)\.//p" <<<"$keys" | sort -u
}

# Prints what an Envoy's active routes name, in lines of "cluster NAME", "counted_cluster NAME" and "runtime_key KEY". The
# line "any_cluster" means that a header or a plugin chooses. The dump can hold secrets, so nothing else of it leaves this
# function.
read_routes() (
    set -o pipefail
    # Envoy prints one field in each line, and indents it by its depth.
    ask "$1" /config_dump 2>/dev/null | awk -F '"' '
        { depth = match($0, /[^ ]/) }
        skipped && depth > skipped { next }
        { skipped = 0 }
        depth <= weighted { weighted = 0 }

        $2 ~ /^(bootstrap|static_route_configs|(draining|warming|error)_state)$/ { skipped = depth }
        $2 == "weighted_clusters" { weighted = depth }
        $2 == "cluster" || (weighted && $2 == "name") { if ($4 != "") print "cluster", $4 }
        $2 == "runtime_key" || $2 == "counted_cluster" { print $2, $4 }
        $2 ~ /^cluster_header$|cluster_specifier_plugin$/ { print "any_cluster" }
    '
)

# has_line TEXT LINE
has_line() { grep -qxF -e "$2" <<<"$1"; }

# cluster_lines LISTING CLUSTER
cluster_lines() { awk -v prefix="$2::" 'index($0, prefix) == 1' <<<"$1"; }

# stat_name LISTING CLUSTER
stat_name() { cluster_lines "$1" "$2" | sed -n 's/.*::observability_name:://p'; }

resume_command() {
    local word words=("$0" --admin "$1")
    for word in ${named_clusters[@]+"${named_clusters[@]}"}; do
        words+=(--cluster "$word")
    done

    printf '%q ' "${words[@]}"
    echo --resume
}

# plan_pause ADMIN ROUTES. Chooses the Envoy's pause_keys and counted_clusters. Envoy answers "OK" to any key, even if
# nothing reads it.
plan_pause() {
    local admin=$1 routes=$2 listing gauges cluster
    if ! listing=$(ask "$admin" /clusters) || ! gauges=$(ask "$admin" "$GAUGES"); then
        say "can't read /clusters and /stats at $admin. Check that Envoy's admin interface answers there, that this user may use its socket, and its allow_paths. \`idempotency run\` opens it only with \`admin\`"
        return 1
    fi

    local known
    known=$(sed -n 's/::observability_name::.*//p' <<<"$listing")
    for cluster in "${named_clusters[@]:-payments}"; do
        if ! has_line "$known" "$cluster"; then
            say "$admin has no cluster $cluster. Give --cluster the one that your service's route names, of: ${known//$'\n'/, }"
            return 1
        fi
    done

    pause_keys[$(admin_index "$admin")]=$(
        for cluster in "${clusters[@]}"; do
            if has_line "$known" "$cluster"; then
                choose_key "$admin" "$routes" "$cluster"
            fi
        done
    )
    counted_clusters[$(admin_index "$admin")]=$(choose_counted_clusters "$admin" "$routes" "$listing" "$gauges")
    last_gauges[$(admin_index "$admin")]=$gauges
}

# choose_key ADMIN ROUTES CLUSTER. It falls back rather than fails, because systemd stops the service in any case.
choose_key() {
    local admin=$1 routes=$2 cluster=$3
    if $payments_only; then
        if has_line "$routes" "runtime_key $PAYMENTS_KEY.$cluster"; then
            echo "$PAYMENTS_KEY.$cluster"
            return
        fi

        local reason="has no route that pauses only payments. \`protect\` and \`run\` add that route if all covered routes of the cluster are detached or in shadow mode"
        [[ -n $routes ]] || reason="doesn't show its routes. Add /config_dump to its allow_paths"
        say "using maintenance mode, which refuses all requests to $cluster, because $admin $reason"
    fi
    echo "$MAINTENANCE_KEY.$cluster"
}

# choose_counted_clusters ADMIN ROUTES LISTING GAUGES
choose_counted_clusters() {
    local admin=$1 routes=$2 listing=$3 gauges=$4 cluster
    for cluster in "${clusters[@]}"; do
        has_line "${pause_keys[$(admin_index "$admin")]}" "$PAYMENTS_KEY.$cluster" || continue

        if has_line "$routes" "counted_cluster $cluster" && has_breaker_gauges "$listing" "$gauges" "$cluster"; then
            echo "$cluster"
        elif protects_other_clusters "$routes"; then
            say "$admin can't count the payments of $cluster alone, so the payments of other clusters can prolong the pause. See docs/reference/execution.md#the-restart-script"
        fi
    done
}

# has_breaker_gauges LISTING GAUGES CLUSTER. Two clusters with one alt_stat_name would overwrite each other's gauges.
has_breaker_gauges() {
    local listing=$1 gauges=$2 name gauge
    name=$(stat_name "$listing" "$3")
    [[ $(sed -n 's/.*::observability_name:://p' <<<"$listing" | grep -cxF -e "$name") == 1 ]] || return 1

    for gauge in pending retries rq; do
        [[ $gauges == *"cluster.$name.circuit_breakers.high.remaining_$gauge: "* ]] || return 1
    done
}

# protects_other_clusters ROUTES. Whether there is a pause route for a cluster that this run doesn't pause.
protects_other_clusters() {
    local pausable
    pausable=$(sed -n "s/^runtime_key $PAYMENTS_KEY\.//p" <<<"$1")
    grep -qvxF -e "$(printf '%s\n' "${clusters[@]}")" <<<"$pausable"
}

# names_routed_aggregate ADMIN ROUTES. Its members may be named beside it. An aggregate cluster has no hosts of its own.
names_routed_aggregate() {
    local listing cluster
    listing=$(ask "$1" /clusters) || return 1

    for cluster in "${clusters[@]}"; do
        if has_line "$2" "cluster $cluster" && [[ $(cluster_lines "$listing" "$cluster") != *::rq_active::* ]]; then
            return 0
        fi
    done
    return 1
}

# check_routed ADMIN ROUTES. A pause acts on the cluster that a route names, and not on the members of an aggregate.
check_routed() {
    local admin=$1 routes=$2 cluster
    if [[ -z $routes ]] || has_line "$routes" any_cluster || names_routed_aggregate "$admin" "$routes"; then
        return 0
    fi

    for cluster in ${named_clusters[@]+"${named_clusters[@]}"}; do
        if ! has_line "$routes" "cluster $cluster"; then
            say "no route of $admin names $cluster, so its pause has no effect. If it is a member of an aggregate cluster, give --cluster the aggregate instead"
            return 1
        fi
    done
}

# The names are sorted, so that two runs can't wait for each other.
lock_names() {
    local admin address cluster
    for admin in "${admins[@]}"; do
        address=${admin#*://}
        address=${address/#localhost:/127.0.0.1:}
        for cluster in "${clusters[@]}"; do
            echo "${address%/} $cluster" | cksum | tr ' ' -
        done
    done | LC_ALL=C sort -u
}

# Without a lock, two runs could both find Envoy unpaused, and the faster one would end the pause of the other.
take_locks() {
    local name path lock
    for name in $(lock_names); do
        # Every user can lock a directory, and nobody can redirect a write through it. TMPDIR may differ between two runs.
        path=/tmp/restart-service-$name.lock
        mkdir -m 755 "$path" 2>/dev/null
        if ((BASH_VERSINFO[0] < 4)) || ! command -v flock >/dev/null || ! exec {lock}<"$path/."; then
            say "can't lock $path with flock, so make sure that no other restart runs"
            return
        fi
        locks+=("$lock")

        if ! flock -n "$lock"; then
            say 'waiting for another restart to end'
            await flock -n "$lock" || fail "another restart still runs after $timeout s, so nothing was restarted"
        fi
    done
}

# The end of this run's pause would also end that of another restart.
check_not_paused() {
    local admin=$1 refusing cluster
    refusing=$(paused_clusters "$admin") || fail 'nothing was restarted'

    for cluster in "${clusters[@]}"; do
        if has_line "$refusing" "$cluster"; then
            fail "$cluster is paused already. Unless another restart is running, end that pause: $(resume_command "$admin")"
        fi
    done
}

is_paused() {
    local admin=$1 active key
    active=$(active_keys "$admin") || return 1

    while read -r key; do
        has_line "$active" "$key" || return 1
    done <<<"${pause_keys[$(admin_index "$admin")]}"
}

pause() {
    local admin=$1
    outcomes_before[$(admin_index "$admin")]=$(ask "$admin" "$OUTCOMES" 2>/dev/null)

    if ! set_keys "$admin" "${pause_keys[$(admin_index "$admin")]}" 100; then
        say "$admin has not accepted the pause. After a 503, set envoy.admin_layer: true for protect, or add this last entry to layered_runtime.layers: { name: admin, admin_layer: {} }. After a 403, add /runtime_modify to allow_paths"
        return 1
    fi
    paused_at=$SECONDS

    if ! is_paused "$admin"; then
        say "the pause has no effect on $admin. The admin layer must be the last of layered_runtime.layers"
        return 1
    fi
}

# sum_counters STATS PATTERN
sum_counters() { awk -v pattern="idempotency[.]$2" '$1 ~ pattern { sum += $2 } END { printf "%.0f", sum }' <<<"$1"; }

# report_rise BEFORE AFTER PATTERN SUBJECT ADVICE
report_rise() {
    local rise=$(($(sum_counters "$2" "$3") - $(sum_counters "$1" "$3")))
    ((rise <= 0)) || say "$4: $rise. $5"
}

# It leaves out released.not_sent, which counts the payments that the pause itself has refused.
report_outcomes() {
    local admin=$1 before=${outcomes_before[$(admin_index "$1")]:-} after
    [[ -n $before ]] && after=$(ask "$admin" "$OUTCOMES" 2>/dev/null) || return 0

    report_rise "$before" "$after" retained "payments that failed on $admin during the pause" \
        "Find them with \`idempotency list --state failed\`"
    report_rise "$before" "$after" 'released.(status|header|failure)' \
        "payments that ended without a result on $admin during the pause" 'They will run again if they are retried'
    report_rise "$before" "$after" outbox_dropped "writes to the store that $admin gave up during the pause" \
        "Find their records with \`idempotency list --state abandoned\`, once their claims have expired"
    report_rise "$before" "$after" service_wait_failures "payments that waited in vain on $admin during the pause" \
        'They got 503, or their clients left. Keep the pause shorter than wait_for_service'
}

report_all_outcomes() {
    local admin
    for admin in ${paused[@]+"${paused[@]}"}; do
        has_line "$silent" "$admin" || report_outcomes "$admin"
    done
}

# Ends both kinds of pause on one Envoy, or says how to.
resume() {
    local admin=$1 keys refusing
    keys=$(printf '%s\n' "${clusters[@]/#/$MAINTENANCE_KEY.}" "${clusters[@]/#/$PAYMENTS_KEY.}")
    set_keys "$admin" "$keys" '' 2>/dev/null && return 0

    # An Envoy without an admin layer refuses that call, and was never paused.
    refusing=$(paused_clusters "$admin") && [[ -z $refusing ]] && return 0

    say "can't end the pause on $admin. If that Envoy runs, it may refuse requests until you run: $(resume_command "$admin")"
    return 1
}

# With a wrong --cluster, Envoy would answer "OK", and stay paused.
resume_all() {
    local admin refusing status=0
    await_service || status=1

    for admin in "${admins[@]}"; do
        if ! resume "$admin" || ! refusing=$(paused_clusters "$admin"); then
            status=1
        elif [[ -n $refusing ]]; then
            say "$admin still pauses ${refusing//$'\n'/, }. To end that pause too, name it with --cluster"
            status=1
        fi
    done
    return "$status"
}

resume_at_exit() {
    local status=$? admin
    trap '' HUP INT QUIT PIPE TERM

    # A call to a silent Envoy takes its whole time limit, so those come last.
    for admin in ${paused[@]+"${paused[@]}"}; do
        has_line "$silent" "$admin" || resume "$admin" || status=1
    done
    for admin in ${paused[@]+"${paused[@]}"}; do
        ! has_line "$silent" "$admin" || resume "$admin" || status=1
    done
    report_all_outcomes

    if $has_run_command && [[ -n $ready_url && $ready_status != 2?? ]]; then
        say "the pause has ended before the service was ready. If it crashes now, it blocks payments: find them with \`idempotency list --state failed\`"
    fi
    exit "$status"
}

# Bash delays a signal's trap until the running command has ended, so the pause outlasts that command. To end the command
# instead would not help: systemd goes on with a restart after systemctl is killed.
set_traps() {
    local signal
    trap resume_at_exit EXIT
    for signal in HUP INT TERM USR1 USR2 ALRM; do
        # shellcheck disable=SC2064 # Each trap keeps its own signal.
        trap "trap '' HUP INT TERM USR1 USR2 ALRM; exit $((128 + $(kill -l "$signal")))" "$signal"
    done
}

# are_zero GAUGES PATTERN. At least one gauge must match.
are_zero() {
    local matching
    matching=$(grep -E "$2" <<<"$1") && ! grep -qv ': 0$' <<<"$matching"
}

# has_no_requests LISTING GAUGES CLUSTER. A gauge that is missing, as behind a stats_matcher, proves nothing.
has_no_requests() {
    local listing=$1 gauges=$2 cluster=$3 lines name
    lines=$(cluster_lines "$listing" "$cluster")
    [[ -n $lines ]] || return 0
    # An aggregate cluster has no hosts, and its members count its requests.
    [[ $lines == *::rq_active::* ]] || return 1

    name=$(stat_name "$listing" "$cluster")
    has_line "$gauges" "cluster.$name.upstream_rq_active: 0" &&
        has_line "$gauges" "cluster.$name.upstream_rq_pending_active: 0"
}

# has_no_new_retries LISTING EARLIER_GAUGES GAUGES CLUSTER. A request between two retries is in none of the cluster's
# gauges. Envoy's default back-off is shorter than POLL_SECONDS, so such a request has raised this counter since then.
has_no_new_retries() {
    local counter
    counter="cluster.$(stat_name "$1" "$4").upstream_rq_retry: "
    [[ $(grep -F -e "$counter" <<<"$2") == "$(grep -F -e "$counter" <<<"$3")" ]]
}

# has_idle_breaker LISTING GAUGES CLUSTER. Whether the cluster's circuit breaker for priority HIGH has all its room. A
# payment takes some while it waits for a connection, while it waits for the route's next retry, and while it runs.
has_idle_breaker() {
    local listing=$1 gauges=$2 cluster=$3 prefix pair limit
    prefix=cluster.$(stat_name "$listing" "$cluster").circuit_breakers.high

    for pair in remaining_pending=max_pending_requests remaining_retries=max_retries remaining_rq=max_requests; do
        limit=$(cluster_lines "$listing" "$cluster" | sed -n "s/.*::high_priority::${pair#*=}:://p")
        has_line "$gauges" "$prefix.${pair%=*}: $limit" || return 1
    done
}

# has_no_counted_payments ADMIN LISTING GAUGES CLUSTER. It looks twice, because Envoy reads one gauge after another, and
# so misses a payment that moves between two of them at that moment.
has_no_counted_payments() {
    local admin=$1 listing=$2 gauges=$3 cluster=$4
    has_idle_breaker "$listing" "$gauges" "$cluster" || return 1

    gauges=$(ask "$admin" "$GAUGES") && has_idle_breaker "$listing" "$gauges" "$cluster"
}

# Any one proof will do: the execution listeners and in_flight also count the payments of other services, and a cluster
# that isn't among the counted_clusters also counts requests that are no payments. Returns SILENT if Envoy doesn't answer.
has_no_payments() {
    local admin=$1 index gauges earlier_gauges listing cluster
    index=$(admin_index "$admin")
    gauges=$(ask "$admin" "$GAUGES") || return $SILENT
    earlier_gauges=${last_gauges[index]}
    last_gauges[index]=$gauges

    # Only a cluster with a route for the pause is known to get its payments through an execution listener.
    if [[ ${pause_keys[index]} != *"$MAINTENANCE_KEY"* ]] &&
        are_zero "$gauges" '^http\.idempotency_execute.*\.downstream_rq_active: '; then
        return 0
    fi

    if ((SECONDS - paused_at >= UNCLAIMED_SECONDS)) && are_zero "$gauges" '(^|\.)idempotency\.in_flight: '; then
        return 0
    fi

    listing=$(ask "$admin" /clusters) || return $SILENT
    for cluster in "${clusters[@]}"; do
        if has_line "${counted_clusters[index]}" "$cluster"; then
            has_no_counted_payments "$admin" "$listing" "$gauges" "$cluster" || return 1
        else
            has_no_requests "$listing" "$gauges" "$cluster" || return 1
            has_no_new_retries "$listing" "$earlier_gauges" "$gauges" "$cluster" || return 1
        fi
    done
}

# To wait for an Envoy that doesn't answer would keep the others paused. So a restart ends at once, and --pause goes on
# without that Envoy.
none_has_payments() {
    local admin status=0
    for admin in "${paused[@]}"; do
        has_line "$silent" "$admin" && continue
        has_no_payments "$admin"
        case $? in
            0) ;;
            "$SILENT")
                silent+=$admin$'\n'
                [[ $action != restart ]] || fail "$admin has stopped answering, so nothing was restarted. Try again"
                ;;
            *) status=1 ;;
        esac
    done
    return "$status"
}

# It names each new status at once, so that nobody has to sit out the pause to learn of a wrong URL.
is_ready() {
    local status
    status=$(fetch --output /dev/null --write-out '%{http_code}' "$ready_url" 2>/dev/null)
    case $status in
        000) return 1 ;;
        2?? | "$ready_status") ;;
        3??) say "$ready_url redirects with status $status. --ready needs a URL that answers with 2xx itself" ;;
        *) say "$ready_url answers with status $status, so the pause goes on" ;;
    esac

    ready_status=$status
    [[ $status == 2?? ]]
}

# systemd sets MAINPID for the drop-in's commands, and can't start a crashed service again until they have ended.
has_service_exited() {
    [[ $action == resume && -n ${MAINPID:-} && ! -d /proc/$MAINPID ]]
}

is_start_over() { has_service_exited || is_ready; }

await_service() {
    [[ -n $ready_url ]] || return 0

    if ! await is_start_over; then
        say "$ready_url has not answered with 2xx within $timeout s. Its last status: $ready_status"
        # This shows curl's reason.
        [[ $ready_status != none ]] || fetch --output /dev/null "$ready_url"
        return 1
    elif [[ $ready_status != 2?? ]]; then
        say "the service has exited before $ready_url answered with 2xx"
        return 1
    fi
}

# await CHECK… It sleeps first, because a pause takes a moment to reach Envoy's workers, and a reload the service's.
await() {
    local deadline=$((SECONDS + timeout))
    while sleep "$POLL_SECONDS"; do
        "$@" && return 0
        ((SECONDS <= deadline)) || return 1
    done
    return 1
}

# A service that the command starts must not inherit the locks, or it would hold them for as long as it runs.
run_command() (
    for lock in ${locks[@]+"${locks[@]}"}; do
        exec {lock}<&-
    done
    exec timeout --foreground --kill-after 5 "$timeout" "${restart_command[@]}"
)

restart() {
    local admin routes status
    command -v "${restart_command[0]}" >/dev/null || fail "${restart_command[0]}: no such command"
    timeout --foreground 60 true 2>/dev/null || fail "this needs the timeout command of coreutils. BusyBox's won't do"

    take_locks
    for admin in "${admins[@]}"; do
        routes=$(read_routes "$admin") || routes=
        if ! plan_pause "$admin" "$routes" || ! check_routed "$admin" "$routes"; then
            fail 'nothing was restarted'
        fi
        check_not_paused "$admin"
    done

    set_traps
    for admin in "${admins[@]}"; do
        # A call that fails may still have taken effect.
        paused+=("$admin")
        pause "$admin" || fail 'nothing was restarted'
    done
    await none_has_payments || fail "requests still run after $timeout s, so nothing was restarted. Try again, or raise --timeout"

    for admin in "${admins[@]}"; do
        is_paused "$admin" || fail "$admin has lost the pause, perhaps because Envoy has restarted, so nothing was restarted. Try again"
    done

    has_run_command=true
    run_command
    status=$?
    if ((status != 0)); then
        ((status != 124)) || say "the command has not ended within $timeout s. It must return once it has started the service"
        say "the command failed with status $status"
        exit "$status"
    fi

    await_service
}

# The caller stops the service in any case, so one Envoy's failure must not leave the others unpaused.
pause_all() {
    local admin routes status=0
    set_traps
    for admin in "${admins[@]}"; do
        routes=$(read_routes "$admin") || routes=
        if plan_pause "$admin" "$routes"; then
            check_routed "$admin" "$routes" || status=1
            paused+=("$admin")
            pause "$admin" || status=1
        else
            status=1
        fi
    done

    if ((${#paused[@]})) && ! await none_has_payments; then
        say "requests still run after $timeout s"
        status=1
    fi

    for admin in ${paused[@]+"${paused[@]}"}; do
        if has_line "$silent" "$admin" || ! is_paused "$admin"; then
            say "$admin is not known to be paused, so a stop of the service can block payments"
            status=1
        fi
    done
    report_all_outcomes

    # From here on, the pause is the caller's to end.
    paused=()
    return "$status"
}

parse_options "$@"
command -v curl >/dev/null || fail 'this needs curl'

case $action in
    restart) restart ;;
    pause) pause_all ;;
    resume) resume_all ;;
esac
