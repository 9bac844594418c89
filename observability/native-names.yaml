# Add this to the Prometheus job that scrapes Envoys with the native module. Envoy puts envoy_dynamicmodulescustom_ before the
# module's metrics. With that prefix, no alert fires and the dashboard is empty.
metric_relabel_configs:
- source_labels: [ __name__ ]
  regex: envoy_[a-z]+custom_(idempotency_.+)
  target_label: __name__
