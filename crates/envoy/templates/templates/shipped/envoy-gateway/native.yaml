# Envoy Gateway 1.9 or newer (Envoy 1.39): the filter as a native module, on a Redis that all proxy pods share. docs/reference/native.md
# compares it with the Wasm module. It needs no EnvoyPatchPolicy.
#
# Fill in the image with the module, the address of Redis, the secret with its password, and the names of the Gateway (eg) and the
# HTTPRoute (payments), all in the namespace default here.
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: EnvoyProxy
metadata:
  name: idempotency
  namespace: default
spec:
  # By default, dynamic modules come before RBAC, so a replay would outlive a revoked grant, and before the compressor, so a stored
  # response would keep one client's encoding. The entries apply in their order. They move every dynamic module of the
  # Gateway: one that sets a header for RBAC then comes too late.
  filterOrder:
  - { name: envoy.filters.http.dynamic_modules, after: envoy.filters.http.rbac }
  # Keeps the injector behind the filter, where its credential can't give all callers one scope.
  - { name: envoy.filters.http.credential_injector, after: envoy.filters.http.compressor }
  - { name: envoy.filters.http.dynamic_modules, after: envoy.filters.http.compressor }
  dynamicModules:
  - name: idempotency
    # Never `type: Remote`: if the download fails, Envoy leaves the filter out, and requests run unprotected.
    source: { type: Local, local: { path: /etc/envoy-modules/libidempotency.so } }
  provider:
    type: Kubernetes
    kubernetes:
      envoyDeployment:
        # All pods share the records.
        replicas: 2
        pod:
          volumes:
          # An image that has nothing but the file. Before Kubernetes 1.35, let an init container copy it into an emptyDir.
          - name: modules
            image: { reference: "REGISTRY/envoy-idempotency-native:VERSION" }
        container:
          volumeMounts:
          - { name: modules, mountPath: /etc/envoy-modules, readOnly: true }
          env:
          - name: REDIS_PASSWORD
            valueFrom: { secretKeyRef: { name: idempotency-redis, key: password } }
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: EnvoyExtensionPolicy
metadata:
  name: idempotency
  namespace: default
spec:
  targetRefs:
  - { group: gateway.networking.k8s.io, kind: HTTPRoute, name: payments }
  {% filter indent(2) %}{% include "shipped/envoy-gateway/merge.yaml" %}{% endfilter %}
  # This list replaces that of the Gateway's policy. Copy its entries in front of this one.
  dynamicModule:
  - name: idempotency
    filterName: idempotency
    # docs/reference/settings.md describes every field.
    config:
      {{ plugin|indent(6) }}
---
# The filter buffers the whole request body: keep both limits above every max_request_body_bytes. A Gateway takes only its oldest
# ClientTrafficPolicy: if it has one, add the two fields there, and remove this one.
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: ClientTrafficPolicy
metadata:
  name: idempotency
  namespace: default
spec:
  targetRefs:
  - { group: gateway.networking.k8s.io, kind: Gateway, name: eg }
  connection: { bufferLimit: 2Mi }
  http2: { initialStreamWindowSize: 2Mi }
