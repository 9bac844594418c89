# The limits of the whole process. row.rs has the format.

# The overload manager
- says: may fill 128 MiB of the heap, and max_heap_size_bytes is 100 MiB
  remedy: raise max_heap_size_bytes to at least 236 MiB
  given: &small_heap
    flags: ""
    plugin: "store: { shared_data: {} }"
    root: &shedding |
      overload_manager:
        resource_monitors: [{ name: heap, typed_config: { '@type': v3.FixedHeapConfig, max_heap_size_bytes: 104857600 } }]
        actions:
        - { name: envoy.overload_actions.shrink_heap, triggers: [{ name: heap, threshold: { value: 0.5 } }] }
        - { name: envoy.overload_actions.stop_accepting_requests, triggers: [{ name: heap, threshold: { value: 0.95 } }] }
  then:
    root: |
      overload_manager:
        resource_monitors: [{ name: heap, typed_config: { '@type': v3.FixedHeapConfig, max_heap_size_bytes: 247463936 } }]
        actions: [{ name: envoy.overload_actions.stop_accepting_requests, triggers: [{ name: heap, threshold: { value: 0.95 } }] }]
  remains: [the embedded store forgets]
- says: may fill 128 MiB of the heap
  remedy: keep the records in Redis
  given: *small_heap
  then: { flags: --redis 127.0.0.1:6379 }
- says: sheds claimed requests in the execution listener
  remedy: "set bypass_overload_manager: true"
  given: { root: *shedding }
  mistake: [["bypass_overload_manager: true", ""]]
- says: reduce_timeouts shortens
  remedy: "set stream_idle_timeout: 0s"
  given:
    root: |
      overload_manager:
        actions:
        - name: envoy.overload_actions.reduce_timeouts
          typed_config: { '@type': v3.ScaleTimersOverloadActionConfig, timer_scale_factors: [{ timer: HTTP_DOWNSTREAM_STREAM_IDLE }] }
  mistake: [["stream_idle_timeout: 0s", "stream_idle_timeout: 300s"]]
- says: this point sheds in the router
  remedy: shed at envoy.load_shed_points.http_connection_manager_decode_headers
  given: { root: "overload_manager: { loadshed_points: [{ name: envoy.load_shed_points.http_downstream_filter_check }] }" }
  then: { root: "overload_manager: { loadshed_points: [{ name: envoy.load_shed_points.http_connection_manager_decode_headers }] }" }
- says: counts each detached request as a connection
  remedy: set the limit with envoy.resource_monitors.global_downstream_max_connections
  given:
    root: "layered_runtime: { layers: [{ name: own, static_layer: { overload.global_downstream_max_connections: 500 } }, { name: admin, admin_layer: {} }] }"
  then:
    root: |
      layered_runtime: { layers: [{ name: own, static_layer: { overload.global_downstream_max_connections: 500 } }, { name: admin, admin_layer: {} }] }
      overload_manager:
        resource_monitors:
        - name: envoy.resource_monitors.global_downstream_max_connections
          typed_config: { '@type': v3.DownstreamConnectionsConfig, max_active_downstream_connections: 500 }

# Circuit breakers
- says: max_requests of shop is 1024, and each worker runs up to 2048
  remedy: raise max_connections and max_requests above 2048
  given: &low { cluster: "circuit_breakers: { thresholds: [{ max_connections: 5000 }] }" }
  then: &raised { cluster: "circuit_breakers: { thresholds: [{ max_connections: 5000, max_requests: 5000 }] }" }
- says: max_requests of shop is 1024
  remedy: lower limits.detached_bytes
  given: *low
  then: { plugin: "limits: { detached_bytes: 16MiB }" }
- says: shop has Envoy's default circuit breakers
  remedy: raise max_connections and max_requests
  given: { action: "priority: HIGH" }
  then: { cluster: "circuit_breakers: { thresholds: [{ priority: HIGH, max_connections: 5000, max_requests: 5000 }] }" }
- says: shop has Envoy's default circuit breakers
  remedy: raise max_connections and max_requests
  given: { root: "header_prefix: x-shop" }
  then: *raised
