name: {{ Tracing::ECHO }}
{% include "blocks/many-requests.yaml" %}
load_assignment:
  cluster_name: {{ Tracing::ECHO }}
  endpoints:
  - lb_endpoints:
    - endpoint:
        address:
          envoy_internal_address: { server_listener_name: {{ Tracing::ECHO }} }
