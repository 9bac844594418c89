//! The codes of all findings, each with its meaning and its remedy.
//!
//! `--allow`, `--explain` and docs/reference/findings.md are made of this table. The texts are
//! Markdown, with links relative to docs/. After a change, `make reference` writes the page anew.

use std::fmt;

use serde::{Serialize, Serializer};

macro_rules! codes {
    ($($variant:ident = $name:literal {
        $(stops_set_up: $stops:literal,)?
        meaning: $meaning:literal,
        remedy: $remedy:literal,
    })+) => {
        /// The kind of a finding. Its name is stable, for `--allow` and for programs.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Code {
            $($variant,)+
        }

        impl Code {
            /// In the order of their names.
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }

            /// Whether a finding with this code can stop a first set-up until the user accepts it.
            /// `init --allow` takes these codes.
            pub const fn can_stop_set_up(self) -> bool {
                match self {
                    $(Self::$variant => false $(|| $stops)?,)+
                }
            }

            /// What a finding with this code says about the files, as Markdown.
            pub const fn meaning(self) -> &'static str {
                match self {
                    $(Self::$variant => $meaning,)+
                }
            }

            /// What to do about it in general, as Markdown. The advice of a finding is for its own
            /// case.
            pub const fn remedy(self) -> &'static str {
                match self {
                    $(Self::$variant => $remedy,)+
                }
            }
        }
    };
}

impl Code {
    pub fn changes() -> impl Iterator<Item = Self> {
        Self::ALL.iter().copied().filter(|code| code.is_change())
    }

    /// Whether it says what a change does to the retries of earlier requests.
    #[rustfmt::skip]
    pub const fn is_change(self) -> bool {
        matches!(
            self,
            Self::ChangedCoverage | Self::ChangedFingerprint | Self::ChangedFormat | Self::ChangedKey
            | Self::ChangedLimit | Self::ChangedNamespace | Self::ChangedPolicy | Self::ChangedProtect
            | Self::ChangedRoute | Self::ChangedScope | Self::ChangedStore
        )
    }
}

codes! {
    AmbiguousNumber = "ambiguous-number" {
        meaning: "A number such as `1.000` is read as 1.",
        remedy: "Write the number without a point.",
    }
    BufferLimit = "buffer-limit" {
        meaning: "Envoy's buffer for a request is smaller than `max_request_body_bytes`: the listener's, the \
            HTTP/2 stream window, or the route's own limit. A rule with `\"unlimited\"` needs no buffer.",
        remedy: "Raise that limit above every `max_request_body_bytes`. In Envoy Gateway, set \
            `connection.bufferLimit` and `http2.initialStreamWindowSize` in a `ClientTrafficPolicy`.",
    }
    Bypassed = "bypassed" {
        stops_set_up: true,
        meaning: "Requests can reach your service without passing the filter. In an Envoy \
            configuration, a listener or a filter chain without the filter leads to a protected \
            cluster. A route may also rewrite a path that no rule covers into a covered path. \
            Listeners from LDS are reported too. In a mesh, a Service has no waypoint, is \
            headless, has only TCP or TLS ports, or another Service selects its pods. Or a \
            gateway's route sends a covered path to a protected backend without the filter, \
            because the route is not a target of the filter's policy, has its own policy, or is on \
            another gateway.",
        remedy: "Add the filter to the listener or to the gateway's route, or narrow its matches. \
            For a rewrite, add a rule for the path that the client sends. In a mesh, label the \
            Service or its namespace with `istio.io/use-waypoint`, give the Service a cluster IP, \
            serve plain HTTP with `appProtocol: http`, and target every Service of these pods.",
    }
    Capabilities = "capabilities" {
        meaning: "`capability_restriction_config` withholds functions that the module calls.",
        remedy: "Add them to `allowed_capabilities`. `envoy/least-privilege.yaml` has the whole list.",
    }
    ChangedCoverage = "changed-coverage" {
        meaning: "With `--against` or `protect`: some requests are no longer protected, so retries \
            of earlier requests run again. This happens if you remove a rule, narrow it, switch it \
            off or put it into shadow mode. It also happens if a rule that is off or in shadow \
            mode now matches those requests first, or if a listener no longer has the filter.",
        remedy: "Keep an enforced rule for these requests, or take [planned \
            downtime](operate/upgrade.md#planned-downtime).",
    }
    ChangedFingerprint = "changed-fingerprint" {
        meaning: "With `--against` or `protect`: a rule's `fingerprint` has changed, or the order \
            of its `headers` has. Retries of earlier requests then get 422.",
        remedy: "[Keep the old settings in \
            `fingerprint.previous`](operate/upgrade.md#change-the-fingerprint) until the records \
            that were created with them have expired.",
    }
    ChangedFormat = "changed-format" {
        meaning: "With `--against` or `protect`: `store.redis.format` changes to `compact`. \
            Compact records need more permissions in Redis. Without them, protected requests fail.",
        remedy: "[Give the Redis user those permissions first](operate/upgrade.md#change-the-record-format).",
    }
    ChangedKey = "changed-key" {
        meaning: "With `--against` or `protect`: the filter looks for the key in a different \
            place, so retries of earlier requests get 400, or run again. Either a rule's `header` \
            has changed, or a source in `key.from` was changed or removed. You also get this \
            finding if the listener gives the key's header a different value.",
        remedy: "List both the old and the new source in `key.from`, and remove the old source \
            when its last records have expired. That doesn't work with `all`, `ce-id` or \
            `x-amz-sns-message-id`, or if a request has different keys in the two sources. In \
            those cases, use the new list on new paths only, or take [planned \
            downtime](operate/upgrade.md#planned-downtime).",
    }
    ChangedLimit = "changed-limit" {
        meaning: "With `--against` or `protect`: a request that was accepted before may now fail. \
            If a limit on keys, scopes or bodies is stricter, or `key.from` has a new source, \
            retries of earlier requests may get 400 or 413. If `mcp` is switched off, a retry gets \
            no response under its new JSON-RPC `id`. If CORS no longer allows the key's header, \
            browsers don't send the request at all.",
        remedy: "[Change the clients first](operate/upgrade.md#change-the-configuration). Then \
            wait until the earlier records have expired, and only then change the setting.",
    }
    ChangedNamespace = "changed-namespace" {
        meaning: "With `--against` or `protect`: requests get a different `namespace`. The filter \
            then doesn't find their records, so retries of earlier requests run again.",
        remedy: "Use the new namespace on new paths or hosts only, or take [planned \
            downtime](operate/upgrade.md#planned-downtime).",
    }
    ChangedPolicy = "changed-policy" {
        meaning: "With `--against` or `protect`: a new setting weakens the protection of retries. \
            With `on_abandoned: takeover`, `when_full: evict_completed`, `on_store_error: allow`, \
            `on_failure: release` or `on_unknown: release`, retries of earlier requests can run \
            again. The same is true if a status begins to release the key, as when your own \
            `release_statuses` get lost. You also get this finding if a rule with \
            `key.format: uuid7` accepts older keys \
            than before, because its TTL is longer, or because it no longer has that format or its \
            `key.not_before`. Finally, you get it if a detached rule becomes inline, so that Envoy \
            cancels a request whose client disconnects.",
        remedy: "Keep the old setting, or accept the risk. Before you change `on_abandoned`, \
            [resolve](operate/resolve.md) the abandoned records. With a longer TTL, set \
            `key.not_before` to the time of the change. Releasing a key also deletes its \
            fingerprint, so `release` is safe for only [a few kinds of \
            handlers](guides/partially-applied-handlers.md#simpler-handlers).",
    }
    ChangedProtect = "changed-protect" {
        meaning: "With `--against` or `protect`: the settings for encryption have changed. If you \
            remove the setting `protect`, or change its hash key, retries of earlier requests get \
            422. If you remove or replace an encryption key in `protect.keys`, they get 409.",
        remedy: "[Keep an old encryption key](reference/security.md#change-the-key) until its \
            records have expired. Before you remove the setting `protect` or change the hash key, \
            remove `seal_with`, and wait until the encrypted records have expired. Alternatively, \
            take [planned downtime](operate/upgrade.md#planned-downtime).",
    }
    ChangedRoute = "changed-route" {
        meaning: "With `--against` or `protect`: retries of earlier requests may get a different \
            rule, or no rule. This happens if a route's metadata or `route_metadata` changes, or \
            if covered requests move to a route that switches the filter off or chooses another \
            rule. It also happens if the listener changes a header, host or port that decides the \
            rule. You also get this finding if a detached route now runs inline, where Envoy \
            cancels a request whose client gives up. The same holds if `envoy-snippet` without \
            `--into` would replace a bootstrap file.",
        remedy: "Give the new rule the [same \
            settings](operate/upgrade.md#change-the-configuration) as the old rule. If a route now \
            runs inline, `protect` and `envoy-snippet --into` print a warning that says why.",
    }
    ChangedScope = "changed-scope" {
        meaning: "With `--against` or `protect`: requests get a different scope. The filter then \
            doesn't find their records, so retries of earlier requests run again. This happens if \
            you change `scope` or the order of its parts, or if the listener gives one part a \
            different value, such as another claim of the token.",
        remedy: "Keep the parts in their old order, which has no other effect. Use a different \
            scope on new paths or hosts only, or take [planned \
            downtime](operate/upgrade.md#planned-downtime).",
    }
    ChangedStore = "changed-store" {
        meaning: "With `--against` or `protect`: the filter looks for its records in a different \
            place, so retries of earlier requests run again. Examples are another kind of store, \
            another Redis, another database, another `run.store` or `key_prefix`, and another \
            table of the embedded store. You also get this finding if the connection to Redis no \
            longer has its login or TLS. In that case, retries may get 503.",
        remedy: "[Use both stores while you move](reference/move-store.md), or take [planned \
            downtime](operate/upgrade.md#planned-downtime). A new address for the same Redis is \
            safe, so in that case pass `--allow changed-store`.",
    }
    ClusterHeader = "cluster-header" {
        meaning: "A route or a mirror takes its cluster from a header, so a client can name one of \
            the filter's own.",
        remedy: "Name the cluster in the route, or keep clients from sending the header, as with \
            `internal_only_headers`.",
    }
    Config = "config" {
        meaning: "The filter's own message about its settings. With an error, the filter doesn't \
            load. A warning describes a risky choice.",
        remedy: "Correct the [setting](reference/settings.md) that the message names. To accept a warning, give \
            `--allow` the name of the setting, such as `on_failure`.",
    }
    DirectCaller = "direct-caller" {
        meaning: "The service of a direct execution gets `x-envoy-internal: true`, Envoy's address in \
            `x-forwarded-for`, or a PROXY protocol header without the caller.",
        remedy: "[Remove `x-envoy-internal`](reference/execution.md#direct-execution) in the cluster's `http_filters`, \
            and let the service read the caller from a header such as `x-envoy-external-address`.",
    }
    DirectFilters = "direct-filters" {
        meaning: "A [direct execution](reference/execution.md#direct-execution) would skip a later filter.",
        remedy: "Put that filter before the idempotency filter, or use `\"execution\": \"detached\"` with it \
            in the execution listener.",
    }
    DirectPrefix = "direct-prefix" {
        meaning: "The bootstrap has a `header_prefix`, with which direct execution doesn't work.",
        remedy: "Remove it, or use another execution.",
    }
    DirectRoute = "direct-route" {
        meaning: "An earlier filter can change the route of a direct execution, and the Wasm module would \
            still see the cluster of the first route.",
        remedy: "Put an `envoy.filters.http.header_mutation` without mutations right before the idempotency \
            filter.",
    }
    DirectSkips = "direct-skips" {
        meaning: "A [direct execution](reference/execution.md#direct-execution) would skip a rewrite, a header change or \
            a choice of the host.",
        remedy: "Use `\"execution\": \"detached\"`, whose listener has the routes. Remove the setting only if no \
            request of the route needs it.",
    }
    DirectTarget = "direct-target" {
        meaning: "A client could choose the cluster or the host of a direct execution.",
        remedy: "Name the cluster in the route, and use a kind of cluster that doesn't take its host from the \
            request. Or use another execution.",
    }
    DirectUnchecked = "direct-unchecked" {
        meaning: "The routes or clusters of a direct rule are not in the file.",
        remedy: "Validate the whole configuration of Envoy, or compare it with [what a direct execution \
            needs](reference/execution.md#direct-execution).",
    }
    Duplicate = "duplicate" {
        meaning: "A note: [two resources](reference/checks.md#files-as-one-set) have the same kind, namespace and \
            name, and a cluster keeps only one.",
        remedy: "For an exact result, give only the files that are applied together.",
    }
    Environment = "environment" {
        meaning: "The VM, or the pods of an `EnvoyProxy`, don't get an environment variable that `protect` or \
            `token_env` names.",
        remedy: "List it among the VM's environment variables. In an `EnvoyProxy`, add it to \
            `provider.kubernetes.envoyDeployment.container.env`, from a Secret.",
    }
    ExecuteCircuitBreakers = "execute-circuit-breakers" {
        meaning: "The cluster of the execution listener has Envoy's default circuit breakers, whose limits are \
            low. Or detached requests can fill the circuit breakers that the service's cluster sets.",
        remedy: "Raise `max_connections`, `max_pending_requests` and `max_requests`. `limits.detached_bytes` \
            bounds what runs.",
    }
    ExecuteCluster = "execute-cluster" {
        meaning: "A cluster that `execute_cluster` or `execute_else` names is missing.",
        remedy: "Correct the name, or add the cluster. `idempotency envoy-snippet` prints it.",
    }
    ExecuteContext = "execute-context" {
        meaning: "A setting that affects a detached request [works \
            differently](reference/execution.md#what-keeps-its-meaning) in the execution listener, \
            so the request could run as another caller or reach another host.",
        remedy: "Generate the file with `idempotency protect` or `envoy-snippet --into`, which lets such a route run inline. Or let \
            a filter in front put the value into a header, as `claim_to_headers` of `jwt_authn` and `header_mutation` do. \
            Or make the rule inline.",
    }
    ExecuteFilters = "execute-filters" {
        meaning: "A filter behind the idempotency filter is not in the execution listener, so a detached \
            request skips it.",
        remedy: "Put it in front of the idempotency filter, or into the execution listener too.",
    }
    ExecuteHttp2 = "execute-http2" {
        meaning: "Detached requests share connections to the execution listener. Over HTTP/2, one \
            malformed request or response can then fail the running requests of all other callers.",
        remedy: "Generate the listener and its cluster again, or take both from `envoy/detached.yaml`. The \
            cluster needs HTTP/1.1 with `max_requests_per_connection: 1`.",
    }
    ExecuteListener = "execute-listener" {
        meaning: "`execute_cluster`, or a cluster of `execute_else`, doesn't lead to an execution listener.",
        remedy: "Compare the cluster and the listener with `envoy/detached.yaml`, or print both with \
            `idempotency envoy-snippet`.",
    }
    ExecuteLoop = "execute-loop" {
        meaning: "The execution listener contains the idempotency filter, so detached requests are refused \
            before they run.",
        remedy: "Remove the filter from that listener.",
    }
    ExecuteReport = "execute-report" {
        meaning: "The execution listener doesn't report how an execution ended.",
        remedy: "Begin its chain with the filter `execution_report` of `envoy/detached.yaml`.",
    }
    ExecuteRetries = "execute-retries" {
        meaning: "The cluster of the execution listener retries requests, which runs them again.",
        remedy: "Remove its `retry_policy`.",
    }
    ExecuteRoutes = "execute-routes" {
        meaning: "For detached requests, the execution listener has other routes than a listener \
            with the filter, so they can reach what that listener denies. Time limits and retries \
            may differ. An edit of a generated file can also leave a route's ID or a copied \
            setting behind.",
        remedy: "Generate the file again with `idempotency protect` or `envoy-snippet --into`, or use one table for both, by a YAML \
            alias or by RDS. A listener with other routes needs an \
            execution listener of its own.",
    }
    ExecuteSocket = "execute-socket" {
        meaning: "The native module can't reach the execution listener, which is an internal one.",
        remedy: "Give the listener and its cluster the address of a socket. `idempotency envoy-snippet` \
            prints both.",
    }
    ExecuteTimeout = "execute-timeout" {
        meaning: "A route of the execution listener may take longer than the longest `execute_timeout` of \
            its rules.",
        remedy: "Lower the route's timeout, or raise `execute_timeout` above it.",
    }
    FailOpen = "fail-open" {
        meaning: "If the Wasm VM fails, requests run unprotected.",
        remedy: "Set `failure_policy: FAIL_RELOAD`. In Istio that is `failStrategy: FAIL_RELOAD`, and in \
            Envoy Gateway `failOpen: false`.",
    }
    FailurePolicy = "failure-policy" {
        meaning: "A crashed VM is not replaced. For an `EnvoyExtensionPolicy` with a reader, only \
            an `EnvoyPatchPolicy` can change that.",
        remedy: "Set `failure_policy`, or Istio's `failStrategy`, to `FAIL_RELOAD`.",
    }
    FilterDisabled = "filter-disabled" {
        meaning: "Envoy's `disabled` switches the filter off, and no route enables it. All \
            requests run unprotected.",
        remedy: "Remove `disabled`, or enable the filter in the `typed_per_filter_config` of the covered routes.",
    }
    FilterOrder = "filter-order" {
        meaning: "The idempotency filter is in the wrong place in the chain. It is behind the \
            router or a rate limit, or in front of authentication, authorization, the compressor \
            or CORS.",
        remedy: "Put the filter behind authentication, authorization, the compressor and CORS. Put \
            it in front of the router, and in front of a rate limit that protects your service. \
            With `protect` or `--into`, [move a rate limit](reference/run.md#limit-new-keys) as \
            the finding says. A limit per caller may stay in front of the filter. In that case, \
            allow the finding.",
    }
    GrpcHttp2 = "grpc-http2" {
        meaning: "The cluster of the service or of the execution listener speaks HTTP/1.1 to \
            covered gRPC calls.",
        remedy: "Set `explicit_http_config: { http2_protocol_options: {} }` in that cluster.",
    }
    GrpcLua = "grpc-lua" {
        meaning: "The Wasm module has a rule with `grpc: protect`, and its [Lua \
            filter](guides/grpc.md) is missing, in front, disabled for a route, or skipped by a \
            matcher. No other filter may be between the two, because replays are tested only \
            without one. A listener that takes only gRPC-Web needs none.",
        remedy: "Put the Lua filter of `envoy/grpc.yaml` right behind the filter, for all covered calls.",
    }
    GrpcRefused = "grpc-refused" {
        meaning: "A rule refuses the calls of a `GRPCRoute`, or those that a bridge in front of the filter \
            makes.",
        remedy: "Set `grpc: protect` in the rule, or give the calls that need no key a rule with `mode: \
            \"off\"` in front of it.",
    }
    GrpcTranscoder = "grpc-transcoder" {
        meaning: "In a chain of Envoy, the gRPC-JSON transcoder is in front of the filter. With `grpc: \
            protect`, rules for the API's paths then match nothing. Without it, a rule refuses the gRPC \
            calls that the transcoder makes. Or the transcoder is behind the filter, and a rule has the path of a \
            gRPC method, which JSON calls don't have yet.",
        remedy: "Put the transcoder behind the idempotency filter, and cover the paths that JSON clients send.",
    }
    GrpcWeb = "grpc-web" {
        meaning: "In a chain of Envoy with a rule with `grpc: protect`, `grpc_web` is behind the filter, which \
            then refuses its calls. Or the chain has `grpc_web`, and a rule refuses gRPC calls.",
        remedy: "Put `grpc_web` before the idempotency filter, and set `grpc: protect` in the rule.",
    }
    Hedging = "hedging" {
        meaning: "With hedging, Envoy sends a second request while the first is still running. The \
            filter sees only one request, but your service runs both.",
        remedy: "Remove `hedge_policy` from the routes that your rules cover.",
    }
    HiddenMetrics = "hidden-metrics" {
        meaning: "Envoy's `stats_matcher`, or `telemetry.metrics.matches` of an `EnvoyProxy`, drops metrics \
            that the alerts or the dashboard need. Those alerts never fire.",
        remedy: "Keep the [metrics that they need](operate/monitor.md#scrape-the-metrics).",
    }
    IdleConnections = "idle-connections" {
        meaning: "The cluster of your service has no `idle_timeout`, so [your service closes idle \
            connections before Envoy does](reference/limits.md#connections-to-the-service). If \
            your service closes a connection just as Envoy sends a request on it, the filter can't \
            know whether the request ran. By default, the retry then gets 424.",
        remedy: "Add the lines that the finding shows, with a time that is shorter than your \
            service's own idle timeout. Use exactly those lines, because they keep the cluster's \
            protocol.",
    }
    InternalListener = "internal-listener" {
        meaning: "The bootstrap extension for internal listeners is missing.",
        remedy: "Add `envoy.bootstrap.internal_listener` to `bootstrap_extensions`: in Envoy Gateway by \
            `spec.bootstrap` of the `EnvoyProxy`, in Istio by a `BOOTSTRAP` patch.",
    }
    LinkDrained = "link-drained" {
        meaning: "Draining the inbound listeners would also close the internal listener that \
            passes the filter's commands to Redis.",
        remedy: "Set `traffic_direction: INBOUND` only on the listeners that clients use.",
    }
    MatcherSkips = "matcher-skips" {
        meaning: "A matcher lets requests skip the filter that a rule covers, or that a service may read as \
            covered ones, such as `/static/../payments`.",
        remedy: "Skip safe methods only, or print the matcher with `idempotency envoy-snippet \
            --skip-uncovered`.",
    }
    Mirroring = "mirroring" {
        meaning: "The route mirrors requests after they have passed the filter, so the mirror runs \
            each request too.",
        remedy: "Remove the mirror from the routes that your rules cover. If the mirror has no \
            side effects, allow the finding.",
    }
    ModulePath = "module-path" {
        meaning: "A note: the module is not at its path on this machine.",
        remedy: "If Envoy runs on this machine, correct the path, or put the module there.",
    }
    Namespace = "namespace" {
        meaning: "A resource doesn't reach what it names, because that is in another namespace.",
        remedy: "Give the resource the namespace of its gateway or target.",
    }
    NativeAttribute = "native-attribute" {
        meaning: "`scope` or `key.from` uses an attribute that the native module can't read.",
        remedy: "Let the filter `set_filter_state` [write it into filter state](reference/native.md).",
    }
    NativeClaims = "native-claims" {
        meaning: "No filter copies the claims to where the native module reads them.",
        remedy: "Put [`set_filter_state`](reference/native.md) between `jwt_authn` and this filter.",
    }
    NoFilter = "no-filter" {
        meaning: "The files have no idempotency filter, or only a body reader. Or they have a \
            filter that doesn't apply to this file.",
        remedy: "Give a file of routes together with the file that loads the filter.",
    }
    NoTarget = "no-target" {
        meaning: "A selector or a target matches nothing, although the files have other resources \
            of that kind, or pods with such a label.",
        remedy: "Correct the name or the labels, or validate the file of the target too.",
    }
    NotCompared = "not-compared" {
        meaning: "With `--against` or `protect`: the new configuration could not be checked for \
            changes that affect retries. Either a filter has no counterpart in the other \
            configuration, or an xDS file is missing, ambiguous or the same for both, or the old \
            configuration is invalid, or the rules are too complex. With `--against`, this is an error.",
        remedy: "Pass the configuration that is running now to `--against`. If a filter replaces \
            an old filter, give it the old filter's name, or compare only those two. If the rules \
            are too complex, check your change against the [tables of \
            changes](operate/upgrade.md#change-the-configuration) yourself.",
    }
    NotInserted = "not-inserted" {
        meaning: "The mesh never inserts the filter: `mode: SERVER` on a gateway; a selector, `ports` or \
            `mode: CLIENT` for a waypoint; the wrong `context` or kind of target; pods without a \
            sidecar; `type: NETWORK`; a `sectionName` that doesn't exist; or a policy whose status is \
            not `Accepted`.",
        remedy: "Correct or remove the field that the finding names. Only a sidecar needs `mode: SERVER`, and \
            a waypoint needs `targetRefs`. For a policy that is not accepted, read the message of that \
            condition.",
    }
    OutputReadable = "output-readable" {
        stops_set_up: true,
        meaning: "`protect` would copy new text from a file into an output that more users can read. \
            It can't tell whether that text is a secret.",
        remedy: "Make the output as private as its sources, and make sure that Envoy can still read it. \
            Or keep each secret in a file of its own, which your Envoy's file names with `filename`, \
            and make the sources as readable as the output.",
    }
    OverloadManager = "overload-manager" {
        meaning: "Envoy's overload manager can shed or cancel a claimed request, which blocks its \
            key. Or the embedded store can fill the heap that it allows, and all traffic is then \
            refused.",
        remedy: "Give the execution listener `bypass_overload_manager: true`, and with \
            `reduce_timeouts` also `stream_idle_timeout: 0s`. Don't shed at \
            `http_downstream_filter_check`. Let shedding begin above 1.25 × \
            `store.shared_data.max_bytes` + 64 MiB.",
    }
    PatchTarget = "patch-target" {
        meaning: "A patch doesn't reach what it names, as with `context: WAYPOINT`; a listener of the filter's \
            Gateway lacks the patches of an `EnvoyPatchPolicy`; or that policy targets a Gateway under \
            `mergeGateways`.",
        remedy: "Use the names that the mesh makes, such as `NAMESPACE/GATEWAY/LISTENER`, and patch each \
            listener of the filter. On a waypoint, load the module with a `WasmPlugin` or a \
            `TrafficExtension`.",
    }
    PathNormalization = "path-normalization" {
        meaning: "A rule matches a path, but `normalize_path`, `merge_slashes` or \
            `path_with_escaped_slashes_action` is not set. A client can then write the same path \
            in several spellings. The rule covers all spellings, so the finding is usually only a \
            note. It is a warning if `/static/../payments` may be treated differently than \
            `/payments`. That is the case if its route has other settings or is not in the files, \
            if a `jwt_authn` or `rbac` filter in front decides by the path, or if a scope or a key \
            includes the path.",
        remedy: "Add the lines that the finding shows to the HTTP connection manager. **These \
            lines change all paths.** For example, `/a//b/../c` reaches your service as `/a/c`, \
            and `/a%2Fb` gets a 307 redirect to `/a/b`. Leave out `merge_slashes` if your API \
            needs `//`, and leave out `path_with_escaped_slashes_action` if it needs `%2F`.",
    }
    PolicyConflict = "policy-conflict" {
        meaning: "An older or more specific `EnvoyExtensionPolicy` replaces the filter's, or the filter's \
            switches off the extensions of another; or `mergeGateways` makes Envoy Gateway ignore the \
            Gateway's own `EnvoyProxy`.",
        remedy: "Put the entries of both into the policy that applies, with the filter's last. Under \
            `mergeGateways`, move the settings into the `EnvoyProxy` of the class.",
    }
    ReaderBetween = "reader-between" {
        meaning: "A filter between the [body reader](reference/execution.md#the-body-reader) and the filter changes or delays the \
            body, or holds the request. Lua, Wasm and unknown filters get a warning, because they \
            might.",
        remedy: "Put that filter in front of the reader.",
    }
    ReaderMissing = "reader-missing" {
        meaning: "A filter with `body_from: reader` needs a body and has no [body \
            reader](reference/execution.md#the-body-reader).",
        remedy: "Load the module once more right in front of the filter, with the configuration `{\"role\": \
            \"body_reader\"}`.",
    }
    ReaderOrder = "reader-order" {
        meaning: "The body reader is behind the filter, or their order is undefined.",
        remedy: "Put the reader right in front of the filter. If the files don't show the order, validate the \
            `/config_dump` of a running Envoy.",
    }
    ReaderSelection = "reader-selection" {
        meaning: "The body reader misses workloads, listeners or routes of the filter. Or its \
            matcher is too complex to check.",
        remedy: "Let the reader select the same workloads and routes as the filter. Give it the filter's \
            matcher, or none.",
    }
    ReaderUnused = "reader-unused" {
        meaning: "No filter uses a [body reader](reference/execution.md#the-body-reader), which protects nothing by itself.",
        remedy: "Set `body_from: reader` in the filter behind it, or remove the reader.",
    }
    RecordFormat = "record-format" {
        meaning: "A rule stores responses above 1 MiB in the record format `hash`. With such \
            records, one caller's retries can keep Redis so busy that other callers get 503.",
        remedy: "[Set `store.redis.format: compact`](operate/upgrade.md#change-the-record-format), or lower \
            `max_response_body_bytes`.",
    }
    RedisCluster = "redis-cluster" {
        meaning: "`store.redis.cluster` doesn't exist, is no name that the mesh makes, is missing on the \
            waypoint, is in an `EnvoyProxy` that the Gateway doesn't use, or is the wrong kind of \
            cluster for the store.",
        remedy: "Name the cluster that leads to the Redis listener, the store service or the HTTP gateway, whichever the store \
            uses. In a mesh, write the whole name that the mesh makes, and give the filter's proxies \
            that cluster.",
    }
    RedisFailover = "redis-failover" {
        meaning: "`redis_proxy` lacks the [settings for a failover](deploy/redis.md#failover-of-one-primary), so it \
            stays with the former primary.",
        remedy: "Set `max_buffer_size_before_flush: 128` and `buffer_flush_timeout: 60s` in its `settings`.",
    }
    RedisLinkFraming = "redis-link-framing" {
        meaning: "The cluster that leads to the Redis listener lacks its framing filter.",
        remedy: "Take `http_filters` from the cluster `redis-link` in `envoy/redis.yaml`.",
    }
    RedisLinkListener = "redis-link-listener" {
        meaning: "`store.redis.cluster` doesn't lead to an internal listener with `redis_proxy`, although the \
            store needs one.",
        remedy: "Compare the listener with `envoy/redis.yaml`, or print its parts with `idempotency \
            envoy-snippet`.",
    }
    RedisLinkTcp = "redis-link-tcp" {
        meaning: "The cluster that leads to the Redis listener doesn't send the stream as TCP.",
        remedy: "Take `upstream_config` from the cluster `redis-link` in `envoy/redis.yaml`.",
    }
    RedisOpTimeout = "redis-op-timeout" {
        meaning: "`op_timeout` of `redis_proxy` is missing, or not below half of `store.redis.timeout`.",
        remedy: "Set `op_timeout` below that half, or raise `store.redis.timeout`.",
    }
    RedisPassword = "redis-password" {
        meaning: "The password or user name for Redis ends with a newline or begins with a byte order mark, \
            which Envoy sends too. A file that can't be read is not checked. A variable is read from the \
            CLI's environment, and gives only a warning.",
        remedy: "Write the file with `printf %s`, not with `echo` or an editor. Set a variable without those \
            characters.",
    }
    RedisSocket = "redis-socket" {
        meaning: "The Redis listener is on an abstract Unix socket, which every local process can open.",
        remedy: "Use a socket with a path and the mode 0600.",
    }
    RedisUpstream = "redis-upstream" {
        meaning: "`redis_proxy` leads to no cluster.",
        remedy: "Name the cluster of Redis in `prefix_routes.catch_all_route.cluster`.",
    }
    RedisUrl = "redis-url" {
        meaning: "The setting belongs to the other module: `store.redis.url` is for the [native \
            module](reference/native.md), `store.redis.cluster` for the Wasm module.",
        remedy: "Give the native module `store.redis.url`. Give the Wasm module `store.redis.cluster`, and \
            a Redis listener.",
    }
    RefusedStreams = "refused-streams" {
        meaning: "A route retries HTTP/2 streams that the service has refused, but [the retry \
            guard](reference/execution.md#the-retry-guard) can't tell a refused stream from a \
            request that ran. The guard therefore stops the router's retry, and the key is \
            blocked.",
        remedy: "Remove `5xx`, `gateway-error` and `reset` from `retry_on`, and give the route the \
            metadata `filter_metadata: { idempotency_retry_guard: { only_safe_resets: true } }`.",
    }
    RemoteModule = "remote-module" {
        meaning: "Envoy downloads the native module, and leaves the filter out if that fails.",
        remedy: "Give Envoy the module as a file.",
    }
    RequestChanged = "request-changed" {
        stops_set_up: true,
        meaning: "Something in front of the filter [changes what a rule \
            reads](reference/limits.md#a-changed-request): the method, the host, the path, the key \
            or a part of the fingerprint. Code or a server that the files don't show is reported \
            too.",
        remedy: "Let the rules match the request as it reaches the filter, and test them with `idempotency verify`. \
            Then allow the finding.",
    }
    Rollout = "rollout" {
        meaning: "A mesh resource has `on_abandoned: takeover`, and no long enough drain time, so a \
            rollout can run a request twice.",
        remedy: "Set `on_abandoned: retain`, or a drain time above the longest request.",
    }
    RouteRetries = "route-retries" {
        meaning: "Envoy's own retries may run a request twice. The retries can be set in a route, \
            a cluster, a `VirtualService`, an `HTTPRoute` or a `BackendTrafficPolicy`. They \
            include retries after a gRPC status such as `unavailable`, and retries that a route \
            requests with a header such as `x-envoy-retry-on`. Retries are not reported if [the \
            retry guard](reference/execution.md#the-retry-guard), an upstream filter, or the \
            filter's limit of [one attempt](reference/execution.md#one-attempt) stops them. In a \
            mesh, give `validate` the rendered chart too, so that it knows about those. A \
            per-try timeout is always reported.",
        remedy: "Let `idempotency protect` or `envoy-snippet --into` add the retry guard. \
            Alternatively, change the routes that your rules cover. Let them retry only on \
            `connect-failure`, `refused-stream` and `reset-before-request`, and remove \
            `per_try_timeout` and `per_try_idle_timeout`. Then set `trust_route_retries: true`. If \
            other methods should keep their retries, make these changes in a copy of the route \
            that matches only the rules' methods, and put that copy in front of the original \
            route.",
    }
    RouteRule = "route-rule" {
        meaning: "A route names a rule that doesn't exist, or the filter ignores the route's metadata because \
            `route_metadata` is false.",
        remedy: "Name one of the configuration's rules, or remove the route's metadata. If you remove \
            `route_metadata` from the configuration instead, a route with `off: true` runs unprotected.",
    }
    RouteStale = "route-stale" {
        meaning: "[Another filter can change the route](reference/limits.md#other-filters-and-routes) after the route \
            has chosen a rule, or turned the filter off. Or a route depends on a header that an earlier \
            filter changes, and Envoy [chooses the route again](reference/execution.md#one-attempt) for an \
            inline request.",
        remedy: "For the Wasm module, put an `envoy.filters.http.header_mutation` without mutations right \
            before the idempotency filter. Select a route without protection by its path, or make sure \
            that no filter changes the header or parameter that selects it.",
    }
    RuleHosts = "rule-hosts" {
        meaning: "In a mesh, another `Host` header takes a request out of its rule: `hosts` on a sidecar or \
            waypoint, a host with a port, a route with more hosts than the rules, or one that leads a covered path \
            of other hosts to a protected backend. A route without \
            `hostnames` has those of its listeners, or any.",
        remedy: "Remove `hosts` from the rule, or the port from its host. Give a route the hosts of the rules \
            as its `hostnames`.",
    }
    RuleMethod = "rule-method" {
        meaning: "A method of a rule looks like a typing error or a pattern, such as `PSOT` or `*`.",
        remedy: "List each method by its name, such as `[\"POST\", \"PATCH\"]`.",
    }
    RuleNotBefore = "rule-not-before" {
        meaning: "`key.not_before` is in the future. Until then, every new key gets 424.",
        remedy: "Write the moment at which the last lost record was written, in UTC.",
    }
    RulePath = "rule-path" {
        meaning: "The path of a rule matches no request, or it contains a placeholder or a list, \
            which the filter compares as literal text. You get a note if the rule's regex contains \
            `\\w`, which matches no letters outside ASCII.",
        remedy: "For a placeholder or `\\w`, write a prefix that ends before that part, or a regex \
            such as `/payments/[^/]+/refund`. A regex has to match the whole path, from its first \
            `/`. If you have a list of paths, give each path its own rule.",
    }
    RuleStatuses = "rule-statuses" {
        meaning: "`release_statuses` lacks 401, 407, 408, 421, 425 or 429, so the filter stores \
            and replays that status like any other `4xx`. These statuses ask the client to try \
            again, but the client then gets the same error until the record expires.",
        remedy: "Include 401, 407, 421, 425 and 429 in `release_statuses`, because your list \
            replaces the default list. Leave 408 out, because a timeout handler sends it after a \
            request has taken effect. List single statuses in `replay_statuses` in place of `4xx`, \
            so that the filter treats 408 as a failure. If you want a status to be replayed, list \
            it in `replay_statuses`.",
    }
    RuleUnchecked = "rule-unchecked" {
        meaning: "So many rules or routes begin alike that the checks for `rule-unreachable` and \
            `rule-unrouted` were cut short.",
        remedy: "Begin each regex with the text that sets it apart.",
    }
    RuleUnreachable = "rule-unreachable" {
        meaning: "An earlier rule covers all requests of this one.",
        remedy: "Put the narrower rule first. If the other rule already protects its requests, give the narrower \
            rule the same scope, namespace and mode, or their retries run again.",
    }
    RuleUnrouted = "rule-unrouted" {
        meaning: "No route takes the requests of a rule. Or a mesh's execution listener names a \
            route table that the Gateway lacks, or that only redirects or has no covered route.",
        remedy: "Compare the rule's hosts and its path with the domains and matches of the routes. In the chart, \
            correct [`routeTable`](reference/chart.md#detached-execution).",
    }
    SamePrefix = "same-prefix" {
        meaning: "Two filters in one chain, or two releases of the chart, use the same key prefix in their store.",
        remedy: "Give each its own `store.redis.key_prefix`. With a new prefix, retries of earlier requests run \
            again. So if the filters cover different requests, put their rules into one filter instead.",
    }
    ScopeForgeable = "scope-forgeable" {
        stops_set_up: true,
        meaning: "The `scope` identifies the caller by a header that a client can set, so a client \
            can get another caller's stored response. In a bootstrap, you get this finding unless \
            the file shows that a filter in front replaces the header in every covered request. \
            With `run`, you get it if `run` listens on a public address without a `trusted_proxy`. \
            The header is harmless if the scope also includes `authorization`, or the claim `sub` \
            of a single issuer. The check assumes that an authorization server always sends the \
            headers that it is allowed to send. `validate` doesn't check the resources of a mesh \
            or a `/config_dump`.",
        remedy: "List the header in `internal_only_headers` and let your authentication set it, or \
            use [a token's claim](deploy/prepare.md#tell-callers-apart) as the scope. \
            `internal_only_headers` doesn't apply to requests from the addresses in \
            `internal_address_config`, such as a load balancer's. If you have that setting, remove \
            the header in `early_header_mutation_extensions`. Allow the finding if a proxy that no \
            client can bypass sets the header, or if the header's value is a secret, such as an \
            API key.",
    }
    ScopeJwt = "scope-jwt" {
        meaning: "The scope uses a claim of a verified token, but no `jwt_authn` filter stores the \
            token's claims under the scope's `metadata_key`. Istio stores them under `payload`, \
            and Envoy Gateway under the name of the provider.",
        remedy: "Verify the token in front of the idempotency filter, and make `metadata_key` equal to the \
            provider's `payload_in_metadata`.",
    }
    SlowRelease = "slow-release" {
        stops_set_up: true,
        meaning: "You have written 503 or 408 into `release_statuses`, so that status releases the \
            key however late it comes. A timeout handler sends it while the work goes on, and the \
            retry then runs again. By default, these two statuses release the key [only if \
            they are prompt](reference/guarantees.md#a-slow-503-or-408).",
        remedy: "Remove `release_statuses` if it adds nothing to the default. Otherwise, [take 503 \
            and 408 out of it](reference/guarantees.md#treat-503-and-408-as-failures). Allow the \
            finding if neither your service nor a proxy sends these statuses after a request has \
            taken effect.",
    }
    StopIteration = "stop-iteration" {
        meaning: "A rule needs the request body, but there is neither `body_from: reader` nor \
            `allow_on_headers_stop_iteration`.",
        remedy: "Use a [body reader](reference/execution.md#the-body-reader). In a file of Envoy 1.35 or later, you can set \
            `allow_on_headers_stop_iteration: true` beside `vm_config` instead.",
    }
    StoreDurability = "store-durability" {
        stops_set_up: true,
        meaning: "The store can answer a write before that is on its disk, or it doesn't say. After a \
            crash, the retries of the latest requests then run again. This stops only the set-up of a \
            store, and is a warning afterwards.",
        remedy: "Give Redis `appendfsync always` and `no-appendfsync-on-rewrite no`. Give PostgreSQL \
            `fsync = on` and a logged table. If Redis's user may not run `CONFIG GET`, check those \
            settings yourself, and allow the finding. Don't grant that command, because it reveals \
            passwords.",
    }
    StoreEviction = "store-eviction" {
        stops_set_up: true,
        meaning: "Redis evicts keys when its memory is full, or doesn't say whether it does. The \
            retry of a request whose record was evicted runs again. Only the commands that connect \
            to the store report this.",
        remedy: "Set `maxmemory-policy noeviction`, on a Redis that holds nothing else. If your \
            provider hides `INFO`, check the policy in its console, and then allow the finding.",
    }
    StorePerPod = "store-per-pod" {
        meaning: "The proxies have several pods, and each has its own embedded store.",
        remedy: "Keep the records in Redis, behind the [store service](deploy/store-service.md).",
    }
    StorePersistence = "store-persistence" {
        stops_set_up: true,
        meaning: "Redis keeps no append-only file. A crash loses the records since its last \
            snapshot, and retries of those requests run again. Only the commands that connect to \
            the store report this.",
        remedy: "Run `CONFIG SET appendonly yes` and `CONFIG SET appendfsync always`, and then add \
            both settings to Redis's file. If you only edit the file and restart Redis, it starts \
            empty. Allow the finding if your provider persists each write in another way.",
    }
    StoreReplica = "store-replica" {
        stops_set_up: true,
        meaning: "Redis has a replica for which nobody is known to wait, or PostgreSQL has only \
            asynchronous standbys. After a failover, the latest records may be missing, and \
            retries of those requests run again. Only the commands that connect to the store \
            report this.",
        remedy: "For PostgreSQL, [set `synchronous_standby_names`](deploy/sql.md#standbys). For \
            Redis, [let the store service wait](deploy/redis.md#replicas) with `--min-replicas`, \
            and then allow the finding. You can also allow it if you never promote the replica.",
    }
    StoreServiceHttp2 = "store-service-http2" {
        meaning: "The cluster or the `Service` of the [store service](deploy/store-service.md) is not HTTP/2.",
        remedy: "Set `explicit_http_config: { http2_protocol_options: {} }` in the cluster, or mark the port \
            of the `Service` as HTTP/2.",
    }
    StoreServiceToken = "store-service-token" {
        meaning: "A resource contains the value of the token for the [store service](deploy/store-service.md), with \
            which anybody can read and change all records.",
        remedy: "Give the proxy's container the variable from a Secret, and pass it on with `valueFrom: \
            HOST`, or in an `EnvoyFilter` with `host_env_keys`.",
    }
    StreamIdleTimeout = "stream-idle-timeout" {
        meaning: "A connection manager closes a detached or waiting request before `execute_timeout` or \
            `wait_timeout`. In the listener for clients, a rule's `respond_timeout` counts in place of its \
            `execute_timeout`, unless `on_store_error` is `allow`.",
        remedy: "Raise `stream_idle_timeout` above every such timeout.",
    }
    TrustRouteRetries = "trust-route-retries" {
        meaning: "A route's retries are safe, but a rule doesn't have `trust_route_retries`. So an \
            inline request gets only one attempt. If any request fails after several attempts, its \
            key is blocked, although nothing ran.",
        remedy: "Set `trust_route_retries: true`, and keep `retry_on` as it is.",
    }
    UncertainChange = "uncertain-change" {
        meaning: "With `--against` or `protect`: something in front of the filter has changed, such \
            as a script or an authorization server, and the files don't show whether requests keep \
            their scope, their key and their rule. If they don't, retries of earlier requests run \
            again.",
        remedy: "Make sure that your clients' requests get the same scope, key and rule as before, \
            and then allow the finding. Otherwise, take [planned \
            downtime](operate/upgrade.md#planned-downtime). A comment with this code accepts every \
            later uncertain change too, but never a change that the files prove.",
    }
    UnfilledVariable = "unfilled-variable" {
        meaning: "`run` refuses a file in which nothing has filled in a variable, such as `${API_KEY}`. Envoy \
            would take that text for the value, so whoever sends it would get in. Comments don't count.",
        remedy: "Fill in the template before `run` starts. If the text is no variable, as in Lua or in a \
            response's body, accept it with the comment `# validate --allow unfilled-variable@NAME`.",
    }
    UnknownKind = "unknown-kind" {
        meaning: "The `kind` of a mesh's resource is mistyped, so Kubernetes refuses the resource and it is \
            not checked.",
        remedy: "Write the kind that the finding suggests, in ASCII letters.",
    }
    UnreadFile = "unread-file" {
        meaning: "A file in a folder, or one that a file refers to, can't be read, so it is not checked.",
        remedy: "Make the file readable. For one that a file refers to, run `validate` where Envoy runs, or \
            in a folder above the file.",
    }
    UnreadValue = "unread-value" {
        meaning: "A value has a template's variable, such as `${RETRIES}`, or an unexpected shape. It may ask for \
            retries, or take requests past the filter. Addresses, ports and secrets may be variables.",
        remedy: "Write the value out. Or run `validate` on the file once it is filled in, and allow this warning \
            for the template.",
    }
    UpgradeFilters = "upgrade-filters" {
        meaning: "An entry of `upgrade_configs` has its own list of `filters`, without the \
            idempotency filter. A request with an `Upgrade` header therefore bypasses every rule.",
        remedy: "Add the idempotency filter to that list, behind its authentication. Or remove `filters` from \
            the entry, if `http_filters` has the same checks.",
    }
}

impl Code {
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.name() == name)
    }

    pub fn names<'a>() -> impl Iterator<Item = &'a str> {
        Self::ALL.iter().map(|code| code.name())
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Serialize for Code {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}
