#!/bin/bash
# Restarts a service behind the idempotency filter without blocking a payment: see docs/operate/restart.md.
#
#   install -m 755 deploy/restart/restart-service.sh /usr/local/bin/restart-service
#
# The pause is Envoy's maintenance mode. In it, a new payment gets 503 and its key is released, while replays go on.
[ -n "${BASH_VERSION:-}" ] || exec bash "$0" "$@"
set -u

USAGE='usage: restart-service --admin URL [OPTION]... -- COMMAND...
       restart-service --admin URL [OPTION]... --pause | --resume

Pauses the requests to a service, waits for its running payments, runs COMMAND, and ends the pause.

  --admin URL        the admin interface of Envoy, or the path of its socket; once for each Envoy
  --cluster NAME     the cluster that your routes name; may be repeated. Default: those of "idempotency run"
  --ready URL        keep the pause until this URL of the service answers with 2xx
  --timeout SECONDS  the limit for the running payments, for COMMAND, and for --ready, each. Default: 130
  --pause            only pause, and wait for the running payments
  --resume           only end a pause

Exits with 2 after a wrong option, with the status of a failed COMMAND, and with 1 after any other failure.'

KEY=upstream.maintenance_mode
GAUGES='/stats?filter=in_flight$|rq_active$|rq_pending_active$'
POLL_SECONDS=0.5
# How long to wait for requests that hold no claim, such as payments in shadow mode. A WebSocket would never end.
UNCLAIMED_SECONDS=4

# The PATH of a service's unit may have only that service's programs.
PATH=$PATH:/usr/bin:/bin

admins=()
named_clusters=()
# The clusters to pause: the named ones, or else those of `run`, which has the second only with gRPC.
clusters=(payments payments-grpc)
ready_url=
timeout=130
action=
restart_command=()
# The Envoys whose pause this run must end.
paused=()
paused_at=0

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
                [[ -n ${2:-} ]] || refuse_usage "$1 needs a value"
                set_option "$1" "$2"
                shift 2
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
        pause | resume) [[ -z $ready_url ]] || refuse_usage '--ready needs a command' ;;
        *) ((${#restart_command[@]})) || refuse_usage 'the command is missing' ;;
    esac
}

set_option() {
    case $1 in
        --admin) admins+=("$2") ;;
        --cluster) named_clusters+=("$2") ;;
        --ready) ready_url=$2 ;;
        --timeout) timeout=$2 ;;
    esac
}

set_action() {
    [[ -z $action ]] || refuse_usage 'give only one of a command, --pause and --resume'
    action=$1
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

# set_maintenance ADMIN PERCENT. An empty value removes the keys.
set_maintenance() {
    local cluster query=
    for cluster in "${clusters[@]}"; do
        query+="&$KEY.$cluster=$2"
    done

    ask "$1" "/runtime_modify?${query#&}" --request POST --output /dev/null
}

# Prints the clusters that an Envoy pauses, one in each line.
paused_clusters() {
    local runtime
    if ! runtime=$(ask "$1" /runtime); then
        say "can't read /runtime at $1"
        return 1
    fi

    # Each entry of that JSON gets a line of its own.
    tr -d ' \n' <<<"$runtime" | tr '}' '\n' | grep -F '"final_value":"100"' | sed -n "s/.*\"$KEY\.\([^\"]*\)\".*/\1/p"
}

# has_line TEXT LINE
has_line() { grep -qxF -e "$2" <<<"$1"; }

resume_command() {
    local word words=("$0" --admin "$1")
    for word in ${named_clusters[@]+"${named_clusters[@]}"}; do
        words+=(--cluster "$word")
    done

    printf '%q ' "${words[@]}"
    echo --resume
}

# Envoy answers "OK" to the pause of a cluster that it doesn't have.
check_envoy() {
    local admin=$1 listing cluster
    if ! listing=$(ask "$admin" /clusters) || ! ask "$admin" "$GAUGES" >/dev/null; then
        say "can't read /clusters and /stats at $admin. Check that Envoy's admin interface answers there, and its allow_paths. \`idempotency run\` opens it only with \`admin\`"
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

pause() {
    local admin=$1 refusing cluster
    if ! set_maintenance "$admin" 100; then
        say "$admin has not accepted the pause. After a 503, add this last entry to layered_runtime.layers: { name: admin, admin_layer: {} }. After a 403, add /runtime_modify to allow_paths"
        return 1
    fi
    paused_at=$SECONDS

    refusing=$(paused_clusters "$admin") || return 1
    for cluster in "${clusters[@]}"; do
        if ! has_line "$refusing" "$cluster"; then
            say "the pause of $cluster has no effect on $admin. The admin layer must be the last of layered_runtime.layers"
            return 1
        fi
    done
}

# Ends the pause on one Envoy, or says how to.
resume() {
    local admin=$1 refusing
    set_maintenance "$admin" '' 2>/dev/null && return 0

    # An Envoy without an admin layer refuses that call, and was never paused.
    refusing=$(paused_clusters "$admin") && [[ -z $refusing ]] && return 0

    say "can't end the pause on $admin. If that Envoy runs, it may refuse requests until you run: $(resume_command "$admin")"
    return 1
}

# With a wrong --cluster, Envoy would answer "OK", and stay paused.
resume_all() {
    local admin refusing status=0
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

    for admin in ${paused[@]+"${paused[@]}"}; do
        resume "$admin" || status=1
    done
    exit "$status"
}

# Bash also runs the trap for EXIT when a signal ends it. But without a trap of its own, a second Ctrl-C would cut that short.
set_traps() {
    trap resume_at_exit EXIT
    trap 'trap "" INT; exit 130' INT
}

# has_no_requests LISTING GAUGES CLUSTER. A gauge that is missing, as behind a stats_matcher, proves nothing.
has_no_requests() {
    local listing=$1 gauges=$2 cluster=$3 lines name
    lines=$(awk -v prefix="$cluster::" 'index($0, prefix) == 1' <<<"$listing")
    [[ -n $lines ]] || return 0
    # An aggregate cluster has no hosts, and its members count its requests.
    [[ $lines == *::rq_active::* ]] || return 1

    name=$(sed -n 's/.*::observability_name:://p' <<<"$lines")
    has_line "$gauges" "cluster.$name.upstream_rq_active: 0" &&
        has_line "$gauges" "cluster.$name.upstream_rq_pending_active: 0"
}

# Either proof will do: in_flight also counts the payments of other services, and a cluster also counts WebSockets.
has_no_payments() {
    local admin=$1 gauges listing cluster
    gauges=$(ask "$admin" "$GAUGES") || return 1

    local claims
    claims=$(grep -E '(^|\.)idempotency\.in_flight: ' <<<"$gauges")
    if ((SECONDS - paused_at >= UNCLAIMED_SECONDS)) && [[ -n $claims ]] && ! grep -qv ': 0$' <<<"$claims"; then
        return 0
    fi

    listing=$(ask "$admin" /clusters) || return 1
    for cluster in "${clusters[@]}"; do
        has_no_requests "$listing" "$gauges" "$cluster" || return 1
    done
}

none_has_payments() {
    local admin
    for admin in "${paused[@]}"; do
        has_no_payments "$admin" || return 1
    done
}

is_ready() {
    [[ $(fetch --output /dev/null --write-out '%{http_code}' "$ready_url" 2>/dev/null) == 2?? ]]
}

# await CHECK. It sleeps first, because a pause takes a moment to reach Envoy's workers, and a reload the service's.
await() {
    local deadline=$((SECONDS + timeout))
    while sleep "$POLL_SECONDS"; do
        "$1" && return 0
        ((SECONDS <= deadline)) || return 1
    done
    return 1
}

restart() {
    local admin status
    command -v "${restart_command[0]}" >/dev/null || fail "${restart_command[0]}: no such command"
    for admin in "${admins[@]}"; do
        check_envoy "$admin" || fail 'nothing was restarted'
        check_not_paused "$admin"
    done

    set_traps
    for admin in "${admins[@]}"; do
        # A call that fails may still have taken effect.
        paused+=("$admin")
        pause "$admin" || fail 'nothing was restarted'
    done
    await none_has_payments || fail "requests still run after $timeout s, so nothing was restarted. Try again, or raise --timeout"

    timeout --foreground --kill-after 5 "$timeout" "${restart_command[@]}"
    status=$?
    if ((status != 0)); then
        ((status != 124)) || say "the command has not ended within $timeout s. It must return once it has started the service"
        say "the command failed with status $status"
        exit "$status"
    fi

    if [[ -n $ready_url ]]; then
        await is_ready || fail "$ready_url has not answered with 2xx within $timeout s"
    fi
}

# The caller stops the service in any case, so one Envoy's failure must not leave the others unpaused.
pause_all() {
    local admin status=0
    set_traps
    for admin in "${admins[@]}"; do
        if check_envoy "$admin"; then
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
