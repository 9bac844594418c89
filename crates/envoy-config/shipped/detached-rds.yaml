--- # about
# A static Envoy (1.36 or newer) with the filter on its embedded store and a rule with detached execution: a client that
# disconnects gets its response on retry.
#
#   make build && envoy -c envoy/detached-rds.yaml      (from the project's root: the module's path is relative)
#
#   client -> listener ingress: idempotency --callout--> cluster idempotency-execute
#     -> listener idempotency_execute (internal): execution_report, router -> cluster payments
#
# As envoy/detached.yaml, but both listeners read their routes from one file, envoy/rds/routes.yaml.
--- # node
# Required for RDS.
node: { id: idempotency, cluster: idempotency }
--- # routes
rds:
  route_config_name: payments
  config_source:
    resource_api_version: V3
    path_config_source: { path: envoy/rds/routes.yaml }
--- # execution_routes
{{routes}}
