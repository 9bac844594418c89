--- # about
# A static Envoy (1.36 or newer) with the filter on its embedded store and a rule with detached execution: a client that
# disconnects gets its response on retry.
#
#   make build && envoy -c envoy/detached.yaml      (from the project's root: the module's path is relative)
#
#   client -> listener ingress: idempotency --callout--> cluster idempotency-execute
#     -> listener idempotency_execute (internal): execution_report, router -> cluster payments
#
# Requests of a detached rule reach the service through the execution listener, all others through ingress. Both listeners
# need the same routes: here the second one uses a YAML alias of the first; in envoy/detached-rds.yaml both read one file.
--- # detached_rule
{
  "name": "detached",
  "match": { "methods": ["POST", "PATCH"], "path": { "prefix": "/detached/" } },
  "execution": "detached",
  "execute_timeout": "30s"
},
--- # plugin_notes
# The first matching rule applies. `atomic`: handlers that roll back when they fail, so a failed request may
# run again. `detached`: runs to its end even if the client disconnects. `payments`: all others; after an error
# the outcome is unknown, so they don't run again.
# trust_route_retries is true because the retry_policy below is safe. Change them together.
# validate --allow on_failure@rule/atomic
--- # upstream_limits
# One caller can have about 1,100 detached requests running on each worker. With the default of 1,024 for all workers,
# it would keep the other callers from the service.
{{many_requests}}
--- # routes
route_config:
  name: ingress
  virtual_hosts: &payments_hosts
  {{virtual_hosts}}
--- # execution_routes
route_config:
  name: idempotency_execute
  virtual_hosts: *payments_hosts
