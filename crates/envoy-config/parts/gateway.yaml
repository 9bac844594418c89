# An HTTP gateway in front of Redis, in the place of the link.
--- # extension
--- # link_listeners
--- # link_clusters
- name: {{link_name}}
  type: {{redis_type}}
  connect_timeout: 1s
  load_assignment:
    cluster_name: {{link_name}}
    endpoints:
    - lb_endpoints:
      {{redis_endpoints}}
  {{redis_tls}}
--- # snippet_gateway
{{snippet_filter}}

clusters:
{{link_clusters}}
