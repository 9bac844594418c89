# Install the chart in the namespace of what it protects: the gateway, the workload, the services, or with `routes` the routes.
# For Istio, `idempotency init --kubernetes` writes these values. examples/ has the smallest file for each target.

# istio-gateway, istio-sidecar, istio-waypoint or envoy-gateway.
target: ""
# Where you pushed the two images of the release, such as registry.example/team.
registry: ""
# The name of a Secret with the password of that registry. The module's pull can't use the nodes' credentials.
# If the password expires, as that of Amazon ECR does, set `module.url`.
imagePullSecret: ""

# The labels of the proxies' pods: istio-sidecar, and istio-gateway without the Gateway API.
selector: {}
# The name of the Gateway: istio-gateway with the Gateway API, istio-waypoint and envoy-gateway.
gateway: ""
# The service accounts of the proxies' pods, which alone may call the store. Istio needs them with `selector`.
serviceAccounts: []
# istio-waypoint: the Services to protect.
services: []
# envoy-gateway: the HTTPRoutes to protect. Without these and `grpcRoutes`, all routes of the Gateway are protected, also later ones.
routes: []
# envoy-gateway: the GRPCRoutes to protect. They need `filter.defaults.grpc: protect`.
grpcRoutes: []

# What identifies a caller, such as [ { header: x-account-id } ].
scope: []
# POST and PATCH requests are protected if their path begins with one of these.
# /payments also covers the gRPC call /payments.v1.Payments/Pay, which is refused without `grpc: protect`.
paths: []
# The hosts to protect, without a port, or "*". istio-gateway needs them.
hosts: []

# The records are in PostgreSQL or in Redis: set one of the two URLs.
postgres:
  # Without a password, such as postgres://idempotency@db.example.com:5432/payments. TLS is verified, unless ?sslmode= says otherwise.
  url: ""
  # A new password needs no restart.
  passwordSecret: { name: "", key: password }
  # The name of a Secret with ca.crt, if no public authority signed the certificate of PostgreSQL.
  caSecret: ""
  # The name of a Secret with tls.crt and tls.key, if PostgreSQL asks for a certificate.
  clientSecret: ""
  # Beyond this size of the table, such as 50GiB, new keys get 503.
  sizeLimit: ""

redis:
  # Without a password, such as rediss://redis.example.com:6379. Separate several Sentinels or nodes with commas.
  url: ""
  user: ""
  # Restart the store service when this password is renewed.
  passwordSecret: { name: "", key: password }
  # The name of a Secret with ca.crt, if no public authority signed the certificate of Redis.
  caSecret: ""
  # The name of a Secret with tls.crt and tls.key, if Redis asks for a certificate.
  clientSecret: ""
  # true if `url` is that of a node of a Redis Cluster.
  cluster: false
  # The primary's name, if `url` is that of a Sentinel.
  sentinel: ""
  # How many replicas must have a write before it counts.
  minReplicas: 0

# Any settings of the filter, in snake_case. The chart sets `defaults.on_abandoned: retain`, the way to the store and
# `body_from`. `rules` come before those of `paths`. It also sets `store.redis.format: compact`.
# `store.redis` also applies to PostgreSQL, for which its `timeout` is 4s.
filter: {}
# Required. true finishes a request whose client has left, and lets a retry wait for the response. With false, that retry gets 424.
# Each may take 30s: `execute_timeout` and `wait_timeout` in `filter.defaults`. The request keeps its headers, including
# x-forwarded-client-cert, and the rewrites, CORS policy and backend of its route.
# On envoy-gateway, a change of this, `routeTable` or `envoyGateway.scheme` replaces the pods of the Gateway.
detached:
# With `detached` on a gateway: Envoy's names of the route tables that your clients reach, such as [ http.8080 ] on Istio, or
# [ NAMESPACE/GATEWAY/LISTENER ] on Envoy Gateway. If one is wrong, the install lists the names. Requests of other tables run inline.
# Keep the first entry first: moving it, or removing a table, ends that table's running executions with 424.
# Of the two names of an HTTPS listener on Istio with the Gateway API, the unused one causes a warning in istiod's log.
routeTable: ""
# With `detached`: true prints a line with the upstream host for each detached request, which the proxy's own access log lacks.
# The line is JSON, with `upstream_host` and the `request_id` of the proxy's own line.
detachedLog: false
# istio-gateway, in place of `detached`: the full host names of all services behind the protected paths, such as
# payments.default.svc.cluster.local. The filter then sends requests to them itself, and they skip their route.
# Nothing can check that this is safe, and `validate` needs `--allow direct-unchecked`. Make sure that:
# - EVERY such service is listed. Any other gets `x-envoy-internal: true` with each request.
# - The routes rewrite nothing, change no header, need no corsPolicy or consistent hash, and match on no JWT claim.
# - No plugin or EnvoyFilter behind the filter has to see the requests.
# - The ports are declared as HTTP and take HTTP/1.1, or the services are in `istio.grpcServices`. The chart replaces
#   the HTTP options of their clusters, including a DestinationRule's idleTimeout.
detachedDirect: []
# The buffer of a connection and of an HTTP/2 stream in the proxies: above every max_request_body_bytes.
bufferBytes: 2097152

# false installs everything except the filter, so that the store and the proxies can get ready first.
# A new Gateway of Envoy Gateway that names the chart's EnvoyProxy from the start can skip that step.
enabled: true
# Compares the values with the cluster. It needs the right to read the resources that they name.
# It also lists pods, Services, routes and traffic policies, and with `detached` Istio's extensions. Except for sidecars,
# each install and upgrade lists routes in all namespaces.
checkCluster: true
# Runs a Job before each install, upgrade and rollback, which refuses invalid settings, and changes that let retries run again.
# With `checkCluster`, it also refuses a new store that can lose records, if it reaches that store from outside the mesh.
checkFilter: true
# Accepts one such change. The Job's log has the value, which accepts no other change.
allowChange: ""
# The codes of the warnings that you have reviewed, for its `--allow`.
# CODE@KIND/NAMESPACE/NAME accepts one for a single resource. For the code `config`, name the setting instead.
allowWarnings: []
clusterDomain: cluster.local

# The tag of both images is the chart's version. The chart of a release has their digests.
# The module's image is marked as amd64. Mounting it as a volume is untested on other nodes.
module:
  repository: envoy-idempotency
  # The tag or the digest of an earlier version keeps that module while an upgrade replaces the store's pods.
  tag: ""
  digest: ""
  # An https:// address of idempotency.wasm, and that file's SHA-256. They replace the image, for a registry whose passwords expire.
  # An upgrade keeps this module until you change both. Istio also takes file:///PATH without a sum, which needs no registry at a restart.
  url: ""
  sha256: ""
  # envoy-gateway: the name of a Secret with ca.crt, if no public authority signed the certificate of that address or of the registry.
  caSecret: ""

store:
  repository: envoy-idempotency-command
  digest: ""
  # The token that the proxies present. envoy-gateway needs it, also in the namespace of the proxies' pods.
  # On Istio, an AuthorizationPolicy and a NetworkPolicy admit only the proxies, and with sidecars their service. If
  # ztunnel doesn't capture the store's pods for a waypoint, only the NetworkPolicy does. To require a token too, set
  # this, and give the proxies the variable IDEMPOTENCY_STORE_TOKEN from it.
  # While you change the token, the store also accepts the one in the Secret's key `previous-token`.
  tokenSecret: { name: "", key: token }
  replicas: 2
  # "[::]" in a cluster with IPv6.
  bindAddress: 0.0.0.0
  resources:
    requests: { cpu: 100m, memory: 128Mi }
    limits: { memory: 1Gi }
  podLabels: {}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

# Runs `idempotency settle`, which asks your service what became of each blocked request, and stores the answer for its retry.
# Each enforced rule needs `key` and `caller` in its `labels`. The pod has the image, resources, labels and placement of `store`.
settle:
  # The service's endpoint for the status queries, such as http://payments.default:8080/settle. No rule may cover its path.
  url: ""
  # The name of a Secret with the key IDEMPOTENCY_SETTLE_SECRET, which signs the status queries, and with the variables that
  # `filter.protect` names. Restart the Deployment when it changes.
  secret: ""

# `helm test` runs `idempotency verify`, which sends real requests and doesn't ask first.
verify:
  # The name of a Secret whose key `curl` is a curl command. Without it, the test sends nothing and fails.
  # For sidecars and waypoints, address the command to the Service.
  secret: ""
  # Further flags, such as [ --distinct=/id, --other-caller=@bob ]. Each key of the Secret is a file in the working directory.
  args: []
  # How long the test first waits until every proxy has the filter on all its connections. Keep it below Helm's --timeout.
  # 0 skips the wait, for a cluster that blocks the proxies' statistics. A test that passes then doesn't prove that you are protected.
  # The wait handles up to 47 pods in one namespace. From outside the mesh, it reads their port 15090, or 19001 on
  # envoy-gateway, so a NetworkPolicy must admit the label app.kubernetes.io/component=wait. On envoy-gateway, the test
  # needs the right to create and delete a Service in `envoyGateway.proxyNamespace`.
  waitSeconds: 240
  # The identity of the test's pod, if a policy admits only some callers.
  serviceAccount: ""
  # The pod has a sidecar for istio-sidecar, is in ambient mode for istio-waypoint, and is outside the mesh otherwise.
  # That sidecar is a native one, which needs Kubernetes 1.29. A label can choose a revision of Istio.
  podLabels: {}
  podAnnotations: {}

istio:
  # The filter's priority among the plugins. The body reader has the next higher one.
  priority: 10
  # istio-gateway and istio-waypoint with `grpc: protect`: true once the routes of those calls retry only on connect-failure and
  # refused-stream. Istio's default sends a call again that may have run. Needed only with `trust_route_retries`.
  hasSafeRetries: false
  # istio-gateway with `detached`: true if the gateway traces, so that a detached request stays in its trace.
  # It works with Zipkin and, untested, OpenTelemetry. With `filter.log_fields` and Istio 1.29, a Telemetry can add the
  # filter states to a span, as customTags with a formatter (untested).
  tracing: false
  # Those of `detachedDirect` that speak gRPC, and so HTTP/2.
  grpcServices: []
  # Services of this namespace that get a DestinationRule with an idle timeout of one second. List only those to which no other
  # DestinationRule applies, in Istio's root namespace either, because Istio takes the traffic policy of only one.
  closeIdleConnections: []

envoyGateway:
  # The listeners that answer 503 to a covered request while the filter is missing. Without this, such a request runs unprotected.
  # Name the first valid listener of each port as NAMESPACE/GATEWAY/LISTENER, or with XDSNameSchemeV2 the port, as tcp-80.
  # It needs `extensionApis.enableEnvoyPatchPolicy`. A first install without it needs `no-backstop` in `allowWarnings`.
  backstop: []
  # With `routes`: the namespace of the Gateway, if it isn't theirs.
  gatewayNamespace: ""
  # The namespace of the proxies' pods.
  proxyNamespace: envoy-gateway-system
  # false if the Gateway has its own. Copy the fields of the chart's resource into that one.
  createEnvoyProxy: true
  createClientTrafficPolicy: true
  # MatchBackend if the services need `scheme: MatchBackend`, or your own ClientTrafficPolicy has it. Detached requests then get it too.
  # gRPC servers that check :scheme need it, such as those of .NET.
  scheme: ""
  # Your own `wasm` entries for the Gateway, which run before the filter. The chart's policy replaces any other list.
  # Don't shorten the list under traffic: open connections would lose the filter. Replace the entry with one that does nothing.
  wasmBefore: []
  # true adds the Lua filter without which the retry of a gRPC call gets ALREADY_EXISTS. It needs `extensionApis.enableLua`, and moves
  # all Lua of the Gateway behind the filter.
  lua: false
  # The name of a Secret in proxyNamespace with the variables that `filter.protect` names.
  protectSecret: ""
