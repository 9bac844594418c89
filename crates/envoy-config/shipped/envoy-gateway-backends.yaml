--- # about
# Envoy Gateway 1.10 or newer: the filter on a Redis that all proxy pods reach through an HTTP gateway, here Webdis.
# docs/howto/envoy-gateway.md explains it.
#
# Fill in REGISTRY, VERSION and sha256, the Service of Webdis, and the names of the Gateway (eg), its listener (http) and the
# HTTPRoute (payments), all in the namespace default here.
--- # deployment
# All pods share the records.
replicas: 2
--- # merge_note
--- # backends
# It needs extensionApis.enableExtensionBackends.
backends:
- name: records
  backendRef: { name: webdis, port: 7379 }
--- # store
redis:
  # The cluster that Envoy Gateway makes of the backend. The filter also writes between requests, where no route resolves an alias.
  cluster: envoyextensionpolicy/default/idempotency/backend/records/gateway/default/eg/0
  gateway: { dialect: webdis, authority: webdis }
  timeout: 250ms
  format: compact
