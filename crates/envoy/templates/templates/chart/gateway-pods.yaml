apiVersion: v1
kind: ConfigMap
metadata: { name: {{ crate::blocks::Scalar::json(self.config_map().as_str()) }}, namespace: {{ crate::blocks::Scalar::json(namespace) }} }
data:
  deployment: |
    {{ pods.to_string().trim()|indent(4) }}
---
# Only a part of your Gateway, for `kubectl apply --server-side --field-manager idempotency`.
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: { name: {{ crate::blocks::Scalar::json(gateway) }}, namespace: {{ crate::blocks::Scalar::json(namespace) }} }
spec:
  infrastructure:
    parametersRef: { group: "", kind: ConfigMap, name: {{ crate::blocks::Scalar::json(self.config_map().as_str()) }} }

