# Unit tests of the alert rules, for `promtool test rules`: each alert fires on its first series and not on its second.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
- name: IdempotencyUnprotectedRequests fires
  interval: 1m
  input_series:
  - { series: 'idempotency_unprotected{job="envoy",instance="a"}', values: '0x20 1x20' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyUnprotectedRequests",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyUnprotectedRequests stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_unprotected{job="envoy",instance="a"}', values: '3x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyUnprotectedRequests",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyKeysIgnored fires
  interval: 1m
  input_series:
  - { series: 'idempotency_bypassed_key_ignored{job="envoy",instance="a"}', values: '0x20 1x20' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyKeysIgnored",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyKeysIgnored stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_bypassed_key_ignored{job="envoy",instance="a"}', values: '3x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyKeysIgnored",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyStoreUnreachable fires
  interval: 1m
  input_series:
  - { series: 'idempotency_executed{job="envoy",instance="a"}', values: '0+60x40' }
  - { series: 'idempotency_replayed{job="envoy",instance="a"}', values: '0+10x40' }
  - { series: 'idempotency_conflicts{job="envoy",instance="a"}', values: '0+2x40' }
  - { series: 'idempotency_mismatches{job="envoy",instance="a"}', values: '0+1x40' }
  - { series: 'idempotency_failed_replies{job="envoy",instance="a"}', values: '0+1x40' }
  - { series: 'idempotency_not_kept_replies{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_store_errors{job="envoy",instance="a"}', values: '0x10 0+60x30' }
  - { series: 'idempotency_shadow_executed{job="envoy",instance="a"}', values: '0x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyStoreUnreachable",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyStoreUnreachable stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_executed{job="envoy",instance="a"}', values: '0+60x40' }
  - { series: 'idempotency_replayed{job="envoy",instance="a"}', values: '0+10x40' }
  - { series: 'idempotency_conflicts{job="envoy",instance="a"}', values: '0+2x40' }
  - { series: 'idempotency_mismatches{job="envoy",instance="a"}', values: '0+1x40' }
  - { series: 'idempotency_failed_replies{job="envoy",instance="a"}', values: '0+1x40' }
  - { series: 'idempotency_not_kept_replies{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_store_errors{job="envoy",instance="a"}', values: '0x10 0+1x30' }
  - { series: 'idempotency_shadow_executed{job="envoy",instance="a"}', values: '0x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyStoreUnreachable",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyStoreUnreachable fires
  interval: 1m
  input_series:
  - { series: 'idempotency_executed{job="envoy",instance="a"}', values: '0+60x40' }
  - { series: 'idempotency_replayed{job="envoy",instance="a"}', values: '0+10x40' }
  - { series: 'idempotency_conflicts{job="envoy",instance="a"}', values: '0+2x40' }
  - { series: 'idempotency_mismatches{job="envoy",instance="a"}', values: '0+1x40' }
  - { series: 'idempotency_failed_replies{job="envoy",instance="a"}', values: '0+1x40' }
  - { series: 'idempotency_not_kept_replies{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_store_errors{job="envoy",instance="a"}', values: '0x10 0+60x30' }
  - { series: 'idempotency_shadow_executed{job="envoy",instance="a"}', values: '0x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyStoreUnreachable",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyStoreUnreachable stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_not_kept_replies{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_executed{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_replayed{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_conflicts{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_mismatches{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_failed_replies{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_store_errors{job="envoy",instance="a"}', values: '0x18 1x22' }
  - { series: 'idempotency_shadow_executed{job="envoy",instance="a"}', values: '0x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyStoreUnreachable",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyStoreUnreachable stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_not_kept_replies{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_executed{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_replayed{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_conflicts{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_mismatches{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_failed_replies{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_store_errors{job="envoy",instance="a"}', values: '0x10 0+2x30' }
  - { series: 'idempotency_shadow_executed{job="envoy",instance="a"}', values: '0+600x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyStoreUnreachable",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyStoreUnreachable stays quiet
  # A restart of 6 seconds, in a busy shop that is scraped every 15 seconds.
  interval: 15s
  input_series:
  - { series: 'idempotency_executed{job="envoy",instance="a"}', values: '0+150x80' }
  - { series: 'idempotency_store_errors{job="envoy",instance="a"}', values: '0x40 400x39' }
  - { series: 'idempotency_replayed{job="envoy",instance="a"}', values: '0x80' }
  - { series: 'idempotency_conflicts{job="envoy",instance="a"}', values: '0x80' }
  - { series: 'idempotency_mismatches{job="envoy",instance="a"}', values: '0x80' }
  - { series: 'idempotency_failed_replies{job="envoy",instance="a"}', values: '0x80' }
  - { series: 'idempotency_not_kept_replies{job="envoy",instance="a"}', values: '0x80' }
  - { series: 'idempotency_shadow_executed{job="envoy",instance="a"}', values: '0x80' }
  promql_expr_test:
  - expr: count(max_over_time(ALERTS{alertname="IdempotencyStoreUnreachable",alertstate="firing"}[20m])) or vector(0)
    eval_time: 20m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyStoreUnreachable stays quiet
  # A restart of 30 seconds in that shop.
  interval: 15s
  input_series:
  - { series: 'idempotency_executed{job="envoy",instance="a"}', values: '0+150x40 6050 6050 6150+150x37' }
  - { series: 'idempotency_store_errors{job="envoy",instance="a"}', values: '0x40 700 1700 2000x37' }
  - { series: 'idempotency_replayed{job="envoy",instance="a"}', values: '0x80' }
  - { series: 'idempotency_conflicts{job="envoy",instance="a"}', values: '0x80' }
  - { series: 'idempotency_mismatches{job="envoy",instance="a"}', values: '0x80' }
  - { series: 'idempotency_failed_replies{job="envoy",instance="a"}', values: '0x80' }
  - { series: 'idempotency_not_kept_replies{job="envoy",instance="a"}', values: '0x80' }
  - { series: 'idempotency_shadow_executed{job="envoy",instance="a"}', values: '0x80' }
  promql_expr_test:
  - expr: count(max_over_time(ALERTS{alertname="IdempotencyStoreUnreachable",alertstate="firing"}[20m])) or vector(0)
    eval_time: 20m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyStoreUnreachable stays quiet
  # A restart of 30 seconds, in a quiet shop that is scraped once a minute. One scrape falls into it.
  interval: 1m
  input_series:
  - { series: 'idempotency_executed{job="envoy",instance="a"}', values: '0+1x20' }
  - { series: 'idempotency_store_errors{job="envoy",instance="a"}', values: '0x10 15 30x8' }
  - { series: 'idempotency_replayed{job="envoy",instance="a"}', values: '0x20' }
  - { series: 'idempotency_conflicts{job="envoy",instance="a"}', values: '0x20' }
  - { series: 'idempotency_mismatches{job="envoy",instance="a"}', values: '0x20' }
  - { series: 'idempotency_failed_replies{job="envoy",instance="a"}', values: '0x20' }
  - { series: 'idempotency_not_kept_replies{job="envoy",instance="a"}', values: '0x20' }
  - { series: 'idempotency_shadow_executed{job="envoy",instance="a"}', values: '0x20' }
  promql_expr_test:
  - expr: count(max_over_time(ALERTS{alertname="IdempotencyStoreUnreachable",alertstate="firing"}[20m])) or vector(0)
    eval_time: 20m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyStoreUnreachable stays quiet
  # A failover of 105 seconds.
  interval: 15s
  input_series:
  - { series: 'idempotency_executed{job="envoy",instance="a"}', values: '0+150x40 6000x6 6150+150x32' }
  - { series: 'idempotency_store_errors{job="envoy",instance="a"}', values: '0x40 1000+1000x7 8000x31' }
  - { series: 'idempotency_replayed{job="envoy",instance="a"}', values: '0x80' }
  - { series: 'idempotency_conflicts{job="envoy",instance="a"}', values: '0x80' }
  - { series: 'idempotency_mismatches{job="envoy",instance="a"}', values: '0x80' }
  - { series: 'idempotency_failed_replies{job="envoy",instance="a"}', values: '0x80' }
  - { series: 'idempotency_not_kept_replies{job="envoy",instance="a"}', values: '0x80' }
  - { series: 'idempotency_shadow_executed{job="envoy",instance="a"}', values: '0x80' }
  promql_expr_test:
  - expr: count(max_over_time(ALERTS{alertname="IdempotencyStoreUnreachable",alertstate="firing"}[20m])) or vector(0)
    eval_time: 20m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyStoreUnreachable fires
  # An outage from minute 10 to minute 20 in the busy shop.
  interval: 15s
  input_series:
  - { series: 'idempotency_executed{job="envoy",instance="a"}', values: '0+150x40 6000x39 6150+150x19' }
  - { series: 'idempotency_store_errors{job="envoy",instance="a"}', values: '0x40 1000+1000x39 40000x19' }
  - { series: 'idempotency_replayed{job="envoy",instance="a"}', values: '0x100' }
  - { series: 'idempotency_conflicts{job="envoy",instance="a"}', values: '0x100' }
  - { series: 'idempotency_mismatches{job="envoy",instance="a"}', values: '0x100' }
  - { series: 'idempotency_failed_replies{job="envoy",instance="a"}', values: '0x100' }
  - { series: 'idempotency_not_kept_replies{job="envoy",instance="a"}', values: '0x100' }
  - { series: 'idempotency_shadow_executed{job="envoy",instance="a"}', values: '0x100' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyStoreUnreachable",alertstate="firing"}) or vector(0)
    eval_time: 14m
    exp_samples: [ { labels: '{}', value: 1 } ]
  - expr: count(ALERTS{alertname="IdempotencyStoreUnreachable",alertstate="firing"}) or vector(0)
    eval_time: 20m
    exp_samples: [ { labels: '{}', value: 1 } ]
  - expr: count(ALERTS{alertname="IdempotencyStoreUnreachable",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyStoreUnreachable fires
  # The same in the quiet shop. The errors are the attempts to release the key of one refused payment.
  interval: 1m
  input_series:
  - { series: 'idempotency_executed{job="envoy",instance="a"}', values: '0+1x10 10x9 11+1x4' }
  - { series: 'idempotency_store_errors{job="envoy",instance="a"}', values: '0x10 60+60x9 600x4' }
  - { series: 'idempotency_replayed{job="envoy",instance="a"}', values: '0x25' }
  - { series: 'idempotency_conflicts{job="envoy",instance="a"}', values: '0x25' }
  - { series: 'idempotency_mismatches{job="envoy",instance="a"}', values: '0x25' }
  - { series: 'idempotency_failed_replies{job="envoy",instance="a"}', values: '0x25' }
  - { series: 'idempotency_not_kept_replies{job="envoy",instance="a"}', values: '0x25' }
  - { series: 'idempotency_shadow_executed{job="envoy",instance="a"}', values: '0x25' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyStoreUnreachable",alertstate="firing"}) or vector(0)
    eval_time: 14m
    exp_samples: [ { labels: '{}', value: 1 } ]
  - expr: count(ALERTS{alertname="IdempotencyStoreUnreachable",alertstate="firing"}) or vector(0)
    eval_time: 20m
    exp_samples: [ { labels: '{}', value: 1 } ]
  - expr: count(ALERTS{alertname="IdempotencyStoreUnreachable",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyStoreSlow fires
  interval: 1m
  input_series:
  - { series: 'idempotency_store_ms_bucket{job="envoy",instance="a",le="100"}', values: '0+10x40' }
  - { series: 'idempotency_store_ms_bucket{job="envoy",instance="a",le="250"}', values: '0+60x40' }
  - { series: 'idempotency_store_ms_bucket{job="envoy",instance="a",le="+Inf"}', values: '0+60x40' }
  - { series: 'idempotency_store_ms_count{job="envoy",instance="a"}', values: '0+60x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyStoreSlow",alertstate="firing"}) or vector(0)
    eval_time: 30m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyStoreSlow stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_store_ms_bucket{job="envoy",instance="a",le="100"}', values: '0+60x40' }
  - { series: 'idempotency_store_ms_bucket{job="envoy",instance="a",le="250"}', values: '0+60x40' }
  - { series: 'idempotency_store_ms_bucket{job="envoy",instance="a",le="+Inf"}', values: '0+60x40' }
  - { series: 'idempotency_store_ms_count{job="envoy",instance="a"}', values: '0+60x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyStoreSlow",alertstate="firing"}) or vector(0)
    eval_time: 30m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyQuotaFilling fires
  interval: 1m
  input_series:
  - { series: 'idempotency_capacity_label_bytes{job="envoy",instance="a"}', values: '85x40' }
  - { series: 'idempotency_capacity_label_bytes_limit{job="envoy",instance="a"}', values: '100x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyQuotaFilling",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyQuotaFilling stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_capacity_records{job="envoy",instance="a"}', values: '67x40' }
  - { series: 'idempotency_capacity_records_limit{job="envoy",instance="a"}', values: '100x40' }
  - { series: 'idempotency_capacity_label_bytes{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_capacity_label_bytes_limit{job="envoy",instance="a"}', values: '0x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyQuotaFilling",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyQuotaRunningOut fires
  interval: 1m
  input_series:
  - { series: 'idempotency_capacity_records{job="envoy",instance="a"}', values: '0+12000x40' }
  - { series: 'idempotency_capacity_records_limit{job="envoy",instance="a"}', values: '950400x40' }
  - { series: 'idempotency_capacity_record_seconds{job="envoy",instance="a"}', values: '0+1036800000x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyQuotaRunningOut",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyQuotaRunningOut fires for twice the sustained rate, before the quota is 80 % full
  interval: 1m
  input_series:
  - { series: 'idempotency_capacity_records{job="envoy",instance="a"}', values: '660000+1200x40' }
  - { series: 'idempotency_capacity_records_limit{job="envoy",instance="a"}', values: '950400x40' }
  - { series: 'idempotency_capacity_record_seconds{job="envoy",instance="a"}', values: '0+103680000x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyQuotaRunningOut",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyQuotaRunningOut stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_capacity_records{job="envoy",instance="a"}', values: '0+7800x40' }
  - { series: 'idempotency_capacity_records_limit{job="envoy",instance="a"}', values: '950400x40' }
  - { series: 'idempotency_capacity_record_seconds{job="envoy",instance="a"}', values: '0+28080000x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyQuotaRunningOut",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyQuotaRunningOut stays quiet in the daily peak of a shop at half of its quota
  interval: 1m
  input_series:
  - { series: 'idempotency_capacity_records{job="envoy",instance="a"}', values: '475000+1200x40' }
  - { series: 'idempotency_capacity_records_limit{job="envoy",instance="a"}', values: '950400x40' }
  - { series: 'idempotency_capacity_record_seconds{job="envoy",instance="a"}', values: '0+103680000x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyQuotaRunningOut",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyStoreFilling fires
  interval: 1m
  input_series:
  - { series: 'idempotency_capacity_store_bytes{job="envoy",instance="a"}', values: '85x40' }
  - { series: 'idempotency_capacity_store_bytes_limit{job="envoy",instance="a"}', values: '100x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyStoreFilling",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyStoreFilling stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_capacity_store_bytes{job="envoy",instance="a"}', values: '85x40' }
  - { series: 'idempotency_capacity_store_bytes_limit{job="envoy",instance="a"}', values: '0x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyStoreFilling",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyResponsesDropped fires
  interval: 1m
  input_series:
  - { series: 'idempotency_capacity_responses_dropped{job="envoy",instance="a"}', values: '0x20 2x20' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyResponsesDropped",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyResponsesDropped stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_capacity_responses_dropped{job="envoy",instance="a"}', values: '2x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyResponsesDropped",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyExecutionMemoryFilling fires
  interval: 1m
  input_series:
  - { series: 'idempotency_capacity_detached_percent{job="envoy",instance="a"}', values: '0x19 85 0x20' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyExecutionMemoryFilling",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyExecutionMemoryFilling stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_capacity_detached_percent{job="envoy",instance="a"}', values: '60x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyExecutionMemoryFilling",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyStoreFull fires
  interval: 1m
  input_series:
  - { series: 'idempotency_store_full{job="envoy",instance="a"}', values: '0x20 2x20' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyStoreFull",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyStoreFull stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_store_full{job="envoy",instance="a"}', values: '2x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyStoreFull",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyOverShare fires
  interval: 1m
  input_series:
  - { series: 'idempotency_over_share{job="envoy",instance="a"}', values: '0x15 0+5x25' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyOverShare",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyOverShare stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_over_share{job="envoy",instance="a"}', values: '5x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyOverShare",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyRecordsUnreadable fires
  interval: 1m
  input_series:
  - { series: 'idempotency_unreadable{job="envoy",instance="a"}', values: '0x20 1x20' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyRecordsUnreadable",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyRecordsUnreadable stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_unreadable{job="envoy",instance="a"}', values: '3x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyRecordsUnreadable",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyRedisEvicts fires
  interval: 1m
  input_series:
  - { series: 'idempotency_redis_evicting{job="envoy",instance="a"}', values: '0x10 2x30' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyRedisEvicts",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyRedisEvicts stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_redis_evicting{job="envoy",instance="a"}', values: '0x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyRedisEvicts",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyRedisCanLoseRecords fires
  interval: 1m
  input_series:
  - { series: 'idempotency_redis_eviction_unknown{job="envoy",instance="a"}', values: '0x10 2x30' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyRedisCanLoseRecords",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyRedisCanLoseRecords stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_redis_without_aof{job="envoy",instance="a"}', values: '0x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyRedisCanLoseRecords",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyRedisLostRecords fires
  interval: 1m
  input_series:
  - { series: 'idempotency_redis_losses{job="envoy",instance="a"}', values: '0x15 1x25' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyRedisLostRecords",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyRedisLostRecords stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_redis_losses{job="envoy",instance="a"}', values: '1x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyRedisLostRecords",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyRecordsEvicted fires
  interval: 1m
  input_series:
  - { series: 'idempotency_evictions{job="envoy",instance="a"}', values: '0x15 9x25' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyRecordsEvicted",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyRecordsEvicted stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_evictions{job="envoy",instance="a"}', values: '9x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyRecordsEvicted",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyAbandonedRecords fires
  interval: 1m
  input_series:
  - { series: 'idempotency_takeovers{job="envoy",instance="a"}', values: '0x15 1x25' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyAbandonedRecords",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyAbandonedRecords stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_takeovers{job="envoy",instance="a"}', values: '7x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyAbandonedRecords",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyClaimsLost fires
  interval: 1m
  input_series:
  - { series: 'idempotency_claims_lost{job="envoy",instance="a"}', values: '0x15 1x25' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyClaimsLost",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyClaimsLost stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_claims_lost{job="envoy",instance="a"}', values: '7x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyClaimsLost",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyRecordNeedsDecision fires
  # One failure, which nobody has retried.
  interval: 1m
  input_series:
  - { series: 'idempotency_retained_status{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_retained_timeout{job="envoy",instance="a"}', values: '0x20 1x20' }
  - { series: 'idempotency_failed_replies{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'envoy_server_uptime{job="envoy",instance="a"}', values: '9000+60x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyRecordNeedsDecision",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyRecordNeedsDecision fires
  # One 424 for an abandoned record.
  interval: 1m
  input_series:
  - { series: 'idempotency_retained_status{job="envoy",instance="a"}', values: '2x40' }
  - { series: 'idempotency_failed_replies{job="envoy",instance="a"}', values: '5x20 6x20' }
  - { series: 'envoy_server_uptime{job="envoy",instance="a"}', values: '9000+60x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyRecordNeedsDecision",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyRecordNeedsDecision fires
  # The failure came before the first scrape.
  interval: 1m
  input_series:
  - { series: 'idempotency_retained_status{job="envoy",instance="a"}', values: '_x21 1x19' }
  - { series: 'idempotency_failed_replies{job="envoy",instance="a"}', values: '_x21 0x19' }
  - { series: 'envoy_server_uptime{job="envoy",instance="a"}', values: '_x21 9000+60x19' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyRecordNeedsDecision",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyRecordNeedsDecision fires
  # After a restart, the counter is back at its old value before the next scrape.
  interval: 1m
  input_series:
  - { series: 'idempotency_retained_status{job="envoy",instance="a"}', values: '1x40' }
  - { series: 'envoy_server_uptime{job="envoy",instance="a"}', values: '9000+60x20 30+60x19' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyRecordNeedsDecision",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyRecordNeedsDecision fires
  # The proxy has stopped since.
  interval: 1m
  input_series:
  - { series: 'idempotency_retained_status{job="envoy",instance="a"}', values: '0x17 1 stale' }
  - { series: 'envoy_server_uptime{job="envoy",instance="a"}', values: '9000+60x18 stale' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyRecordNeedsDecision",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyRecordNeedsDecision stays quiet
  # The failures are old.
  interval: 1m
  input_series:
  - { series: 'idempotency_retained_status{job="envoy",instance="a"}', values: '3x40' }
  - { series: 'idempotency_failed_replies{job="envoy",instance="a"}', values: '7x40' }
  - { series: 'envoy_server_uptime{job="envoy",instance="a"}', values: '9000+60x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyRecordNeedsDecision",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyRecordNeedsDecision stays quiet
  # A restart without a new failure.
  interval: 1m
  input_series:
  - { series: 'idempotency_retained_status{job="envoy",instance="a"}', values: '3x20 0x19' }
  - { series: 'envoy_server_uptime{job="envoy",instance="a"}', values: '9000+60x20 30+60x19' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyRecordNeedsDecision",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyRecordNeedsDecision stays quiet
  # An old failure, and one missed scrape.
  interval: 1m
  input_series:
  - { series: 'idempotency_retained_status{job="envoy",instance="a"}', values: '3x19 stale 3x29' }
  promql_expr_test:
  - expr: count(count_over_time(ALERTS{alertname="IdempotencyRecordNeedsDecision",alertstate="firing"}[30m])) or vector(0)
    eval_time: 48m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyRecordNeedsDecision stays quiet
  # An old failure, and eight minutes without a scrape.
  interval: 1m
  input_series:
  - { series: 'idempotency_retained_status{job="envoy",instance="a"}', values: '3x19 stale _x7 3x21' }
  promql_expr_test:
  - expr: count(count_over_time(ALERTS{alertname="IdempotencyRecordNeedsDecision",alertstate="firing"}[30m])) or vector(0)
    eval_time: 48m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyRecordNeedsDecision fires
  # The failure came in those minutes.
  interval: 1m
  input_series:
  - { series: 'idempotency_retained_status{job="envoy",instance="a"}', values: '3x19 stale _x7 4x21' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyRecordNeedsDecision",alertstate="firing"}) or vector(0)
    eval_time: 29m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyRecordNeedsDecision fires
  # The failure came in a gap that is too long for `increase`.
  interval: 1m
  input_series:
  - { series: 'idempotency_retained_status{job="envoy",instance="a"}', values: '3x19 stale _x19 4x9' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyRecordNeedsDecision",alertstate="firing"}) or vector(0)
    eval_time: 47m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyFailedRecordsRising fires
  interval: 1m
  input_series:
  - { series: 'idempotency_executed{job="envoy",instance="a"}', values: '0+60x40' }
  - { series: 'idempotency_replayed{job="envoy",instance="a"}', values: '0+10x40' }
  - { series: 'idempotency_conflicts{job="envoy",instance="a"}', values: '0+2x40' }
  - { series: 'idempotency_mismatches{job="envoy",instance="a"}', values: '0+1x40' }
  - { series: 'idempotency_failed_replies{job="envoy",instance="a"}', values: '0+1x40' }
  - { series: 'idempotency_not_kept_replies{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_retained_status{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_retained_reset{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_retained_truncated{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_retained_client_gone{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_retained_intermediary{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_retained_replaced{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_retained_redirected{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_retained_timeout{job="envoy",instance="a"}', values: '0+6x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyFailedRecordsRising",alertstate="firing"}) or vector(0)
    eval_time: 30m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyFailedRecordsRising stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_executed{job="envoy",instance="a"}', values: '0+60x40' }
  - { series: 'idempotency_replayed{job="envoy",instance="a"}', values: '0+10x40' }
  - { series: 'idempotency_conflicts{job="envoy",instance="a"}', values: '0+2x40' }
  - { series: 'idempotency_mismatches{job="envoy",instance="a"}', values: '0+1x40' }
  - { series: 'idempotency_failed_replies{job="envoy",instance="a"}', values: '0+1x40' }
  - { series: 'idempotency_not_kept_replies{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_retained_status{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_retained_reset{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_retained_truncated{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_retained_client_gone{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_retained_intermediary{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_retained_replaced{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_retained_redirected{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_retained_timeout{job="envoy",instance="a"}', values: '0+1x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyFailedRecordsRising",alertstate="firing"}) or vector(0)
    eval_time: 30m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyConflictStorm fires
  interval: 1m
  input_series:
  - { series: 'idempotency_executed{job="envoy",instance="a"}', values: '0+60x40' }
  - { series: 'idempotency_replayed{job="envoy",instance="a"}', values: '0+10x40' }
  - { series: 'idempotency_mismatches{job="envoy",instance="a"}', values: '0+1x40' }
  - { series: 'idempotency_failed_replies{job="envoy",instance="a"}', values: '0+1x40' }
  - { series: 'idempotency_not_kept_replies{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_conflicts{job="envoy",instance="a"}', values: '0+200x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyConflictStorm",alertstate="firing"}) or vector(0)
    eval_time: 30m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyConflictStorm stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_executed{job="envoy",instance="a"}', values: '0+60x40' }
  - { series: 'idempotency_replayed{job="envoy",instance="a"}', values: '0+10x40' }
  - { series: 'idempotency_conflicts{job="envoy",instance="a"}', values: '0+2x40' }
  - { series: 'idempotency_mismatches{job="envoy",instance="a"}', values: '0+1x40' }
  - { series: 'idempotency_failed_replies{job="envoy",instance="a"}', values: '0+1x40' }
  - { series: 'idempotency_not_kept_replies{job="envoy",instance="a"}', values: '0x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyConflictStorm",alertstate="firing"}) or vector(0)
    eval_time: 30m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyMismatches fires
  interval: 1m
  input_series:
  - { series: 'idempotency_executed{job="envoy",instance="a"}', values: '0+60x40' }
  - { series: 'idempotency_replayed{job="envoy",instance="a"}', values: '0+10x40' }
  - { series: 'idempotency_conflicts{job="envoy",instance="a"}', values: '0+2x40' }
  - { series: 'idempotency_failed_replies{job="envoy",instance="a"}', values: '0+1x40' }
  - { series: 'idempotency_not_kept_replies{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_mismatches{job="envoy",instance="a"}', values: '0+20x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyMismatches",alertstate="firing"}) or vector(0)
    eval_time: 30m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyMismatches stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_executed{job="envoy",instance="a"}', values: '0+60x40' }
  - { series: 'idempotency_replayed{job="envoy",instance="a"}', values: '0+10x40' }
  - { series: 'idempotency_conflicts{job="envoy",instance="a"}', values: '0+2x40' }
  - { series: 'idempotency_mismatches{job="envoy",instance="a"}', values: '0+1x40' }
  - { series: 'idempotency_failed_replies{job="envoy",instance="a"}', values: '0+1x40' }
  - { series: 'idempotency_not_kept_replies{job="envoy",instance="a"}', values: '0x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyMismatches",alertstate="firing"}) or vector(0)
    eval_time: 30m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyOutboxFilling fires
  interval: 1m
  input_series:
  - { series: 'idempotency_outbox{job="envoy",instance="a"}', values: '0x10 400x30' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyOutboxFilling",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyOutboxFilling stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_outbox{job="envoy",instance="a"}', values: '0x19 400x1 0x20' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyOutboxFilling",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyWritesLost fires
  interval: 1m
  input_series:
  - { series: 'idempotency_outbox_dropped{job="envoy",instance="a"}', values: '0x15 1x25' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyWritesLost",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyWritesLost stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_outbox_dropped{job="envoy",instance="a"}', values: '1x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyWritesLost",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyExecutionUnavailable fires
  interval: 1m
  input_series:
  - { series: 'idempotency_execution_unavailable{job="envoy",instance="a"}', values: '0x15 0+5x25' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyExecutionUnavailable",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyExecutionUnavailable stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_execution_unavailable{job="envoy",instance="a"}', values: '5x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyExecutionUnavailable",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyRunsInline fires
  # A new route ends detached execution after 20 minutes.
  interval: 1m
  input_series:
  - { series: 'idempotency_detached_inline{job="envoy",instance="a"}', values: '0x20 60+60x39' }
  - { series: 'idempotency_detached{job="envoy",instance="a"}', values: '0+60x20 1200x39' }
  promql_expr_test:
  - expr: count(max_over_time(ALERTS{alertname="IdempotencyRunsInline",alertstate="firing"}[1h])) or vector(0)
    eval_time: 38m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyRunsInline fires
  # A quiet shop has one payment in ten minutes.
  interval: 1m
  input_series:
  - { series: 'idempotency_detached_inline{job="envoy",instance="a"}', values: '0x9 1x9 2x9 3x9 4x9 5x9 6x9' }
  - { series: 'idempotency_detached{job="envoy",instance="a"}', values: '0x69' }
  promql_expr_test:
  - expr: count(max_over_time(ALERTS{alertname="IdempotencyRunsInline",alertstate="firing"}[1h])) or vector(0)
    eval_time: 60m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyRunsInline stays quiet
  # All payments run inline, but only for five minutes.
  interval: 1m
  input_series:
  - { series: 'idempotency_detached_inline{job="envoy",instance="a"}', values: '0x20 60+60x4 300x34' }
  - { series: 'idempotency_detached{job="envoy",instance="a"}', values: '0+60x20 1200x4 1260+60x34' }
  promql_expr_test:
  - expr: count(max_over_time(ALERTS{alertname="IdempotencyRunsInline",alertstate="firing"}[1h])) or vector(0)
    eval_time: 60m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyRunsInline stays quiet
  # One payment in twenty has a header that no detached request can carry.
  interval: 1m
  input_series:
  - { series: 'idempotency_detached_inline{job="envoy",instance="a"}', values: '0+3x60' }
  - { series: 'idempotency_detached{job="envoy",instance="a"}', values: '0+57x60' }
  promql_expr_test:
  - expr: count(max_over_time(ALERTS{alertname="IdempotencyRunsInline",alertstate="firing"}[1h])) or vector(0)
    eval_time: 60m
    exp_samples: [ { labels: '{}', value: 0 } ]
# Nobody ends a pause that begins after 20 minutes.
- name: IdempotencyServiceStaysUnavailable fires
  interval: 1m
  input_series:
  - { series: 'idempotency_service_wait_failures{job="envoy",instance="a"}', values: '0x20 30+30x39' }
  - { series: 'idempotency_executed{job="envoy",instance="a"}', values: '0+30x60' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyServiceStaysUnavailable",alertstate="firing"}) or vector(0)
    eval_time: 28m
    exp_samples: [ { labels: '{}', value: 1 } ]
  - expr: count(ALERTS{alertname="IdempotencyServiceStaysUnavailable",alertstate="firing"}) or vector(0)
    eval_time: 60m
    exp_samples: [ { labels: '{}', value: 1 } ]
# Another service behind the same Envoy takes most payments.
- name: IdempotencyServiceStaysUnavailable fires
  interval: 1m
  input_series:
  - { series: 'idempotency_service_wait_failures{job="envoy",instance="a"}', values: '0x20 1+1x39' }
  - { series: 'idempotency_executed{job="envoy",instance="a"}', values: '0+600x60' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyServiceStaysUnavailable",alertstate="firing"}) or vector(0)
    eval_time: 28m
    exp_samples: [ { labels: '{}', value: 1 } ]
  - expr: count(ALERTS{alertname="IdempotencyServiceStaysUnavailable",alertstate="firing"}) or vector(0)
    eval_time: 60m
    exp_samples: [ { labels: '{}', value: 1 } ]
# A quiet shop has a payment every two hours. The second one that fails fires the alert.
- name: IdempotencyServiceStaysUnavailable fires
  interval: 1m
  input_series:
  - { series: 'idempotency_service_wait_failures{job="envoy",instance="a"}', values: '0x20 1x119 2x10' }
  - { series: 'idempotency_executed{job="envoy",instance="a"}', values: '0x20 1x119 2x10' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyServiceStaysUnavailable",alertstate="firing"}) or vector(0)
    eval_time: 141m
    exp_samples: [ { labels: '{}', value: 1 } ]
# One restart takes four minutes.
- name: IdempotencyServiceStaysUnavailable stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_service_wait_failures{job="envoy",instance="a"}', values: '0x20 30+30x3 120x40' }
  - { series: 'idempotency_executed{job="envoy",instance="a"}', values: '0+30x64' }
  promql_expr_test:
  - expr: count(count_over_time(ALERTS{alertname="IdempotencyServiceStaysUnavailable"}[60m])) or vector(0)
    eval_time: 60m
    exp_samples: [ { labels: '{}', value: 0 } ]
# In a quiet shop, one payment and its retries meet a slow restart.
- name: IdempotencyServiceStaysUnavailable stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_service_wait_failures{job="envoy",instance="a"}', values: '0x20 1 2 3x40' }
  - { series: 'idempotency_executed{job="envoy",instance="a"}', values: '0x20 1 2 3x40' }
  promql_expr_test:
  - expr: count(count_over_time(ALERTS{alertname="IdempotencyServiceStaysUnavailable"}[60m])) or vector(0)
    eval_time: 60m
    exp_samples: [ { labels: '{}', value: 0 } ]
# Two slow restarts are an hour apart.
- name: IdempotencyServiceStaysUnavailable stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_service_wait_failures{job="envoy",instance="a"}', values: '0x20 30 60x59 90 120x20' }
  - { series: 'idempotency_executed{job="envoy",instance="a"}', values: '0+30x103' }
  promql_expr_test:
  - expr: count(count_over_time(ALERTS{alertname="IdempotencyServiceStaysUnavailable"}[100m])) or vector(0)
    eval_time: 100m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyBodyNotReadable fires
  interval: 1m
  input_series:
  - { series: 'idempotency_headers_stop_iteration_missing{job="envoy",instance="a"}', values: '0x20 1x20' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyBodyNotReadable",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyBodyNotReadable stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_headers_stop_iteration_missing{job="envoy",instance="a"}', values: '1x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyBodyNotReadable",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyVmFailed fires
  interval: 1m
  input_series:
  - { series: 'envoy_wasm_idempotency_vm_reload_success{job="envoy",instance="a"}', values: '0x20 1x20' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyVmFailed",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyVmFailed stays quiet
  interval: 1m
  input_series:
  - { series: 'envoy_wasm_idempotency_vm_reload_success{job="envoy",instance="a"}', values: '1x40' }
  - { series: 'envoy_wasm_idempotency_vm_reload_failure{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'envoy_wasm_idempotency_vm_reload_backoff{job="envoy",instance="a"}', values: '0x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyVmFailed",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyVmFailed fires
  interval: 1m
  input_series:
  - { series: 'envoy_wasm_idempotency_vm_reload_failure{job="envoy",instance="a"}', values: '0x20 1x20' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyVmFailed",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyVmFailed stays quiet
  interval: 1m
  input_series:
  - { series: 'envoy_wasm_idempotency_vm_reload_success{job="envoy",instance="a"}', values: '0x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyVmFailed",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyVmFailed fires
  interval: 1m
  input_series:
  - { series: 'idempotency_panics{job="envoy",instance="a"}', values: '0x20 1x20' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyVmFailed",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyVmFailed stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_panics{job="envoy",instance="a"}', values: '1x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyVmFailed",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyVmFailed fires
  # Istio's names, with a body reader.
  interval: 1m
  input_series:
  - { series: 'envoy_wasm_shop_idempotency_istio_translated_wasmplugin_vm_reload_success{job="envoy",instance="a"}', values: '0x20 1x20' }
  - { series: 'envoy_wasm_shop_idempotency_body_reader_istio_translated_wasmplugin_vm_reload_success{job="envoy",instance="a"}', values: '0x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyVmFailed",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyVmFailed fires
  # Envoy Gateway's name for a plugin without one.
  interval: 1m
  input_series:
  - { series: 'envoy_wasm_envoyextensionpolicy_shop_idempotency_wasm_0_vm_reload_backoff{job="envoy",instance="a"}', values: '0x20 1x20' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyVmFailed",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyVmFailed stays quiet
  # Another plugin has crashed.
  interval: 1m
  input_series:
  - { series: 'envoy_wasm_shop_idempotency_istio_translated_wasmplugin_vm_reload_success{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'envoy_wasm_shop_firewall_vm_reload_success{job="envoy",instance="a"}', values: '0x20 1x20' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyVmFailed",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyBackstopRefuses fires
  # On Istio, and on Envoy Gateway.
  interval: 1m
  input_series:
  - { series: 'envoy_http_rbac_idempotency_backstop_{job="envoy",instance="a",authz_dry_run_result="denied"}', values: '0x20 1+1x20' }
  - { series: 'envoy_http_rbac_shadow_denied{job="envoy",instance="b",envoy_rbac_http_prefix="idempotency_backstop_fee70ca7_"}', values: '0x20 1+1x20' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyBackstopRefuses",alertstate="firing"}) or vector(0)
    eval_time: 29m
    exp_samples: [ { labels: '{}', value: 2 } ]
- name: IdempotencyBackstopRefuses fires
  # One of two HTTPS servers of an Istio Gateway that have a name.
  interval: 1m
  input_series:
  - { series: 'envoy_http_rbac_idempotency_backstop_{job="envoy",instance="a",authz_dry_run_result="denied"}', values: '0x40' }
  - { series: 'envoy_http_shop_tls_rbac_idempotency_backstop_{job="envoy",instance="a",authz_dry_run_result="denied"}', values: '0x20 1+1x20' }
  - { series: 'envoy_http_admin_rbac_idempotency_backstop_{job="envoy",instance="a",authz_dry_run_result="denied"}', values: '0x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyBackstopRefuses",alertstate="firing"}) or vector(0)
    eval_time: 29m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyBackstopRefuses stays quiet
  # An upgrade's refusals, requests that pass, and another filter's dry run.
  interval: 1m
  input_series:
  - { series: 'envoy_http_rbac_idempotency_backstop_{job="envoy",instance="a",authz_dry_run_result="denied"}', values: '0x20 30 40x20' }
  - { series: 'envoy_http_rbac_idempotency_backstop_{job="envoy",instance="a",authz_dry_run_result="allowed"}', values: '0+9x40' }
  - { series: 'envoy_http_shop_tls_rbac_idempotency_backstop_{job="envoy",instance="a",authz_dry_run_result="allowed"}', values: '0+9x40' }
  - { series: 'envoy_http_rbac_shadow_denied{job="envoy",instance="b",envoy_rbac_http_prefix="firewall_"}', values: '0+9x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyBackstopRefuses",alertstate="firing"}) or vector(0)
    eval_time: 25m
    exp_samples: [ { labels: '{}', value: 0 } ]
  - expr: count(ALERTS{alertname="IdempotencyBackstopRefuses",alertstate="firing"}) or vector(0)
    eval_time: 29m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyFilterAbsent fires
  # Istio's names, with a body reader.
  interval: 1m
  input_series:
  - { series: 'envoy_wasm_shop_idempotency_istio_translated_wasmplugin_vm_reload{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'envoy_wasm_shop_idempotency_body_reader_istio_translated_wasmplugin_vm_reload{job="envoy",instance="a"}', values: '0x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyFilterAbsent",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyFilterAbsent stays quiet
  # This proxy has only another plugin.
  interval: 1m
  input_series:
  - { series: 'envoy_wasm_shop_firewall_vm_reload{job="envoy",instance="a"}', values: '0x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyFilterAbsent",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyFilterAbsent fires
  interval: 1m
  input_series:
  - { series: 'envoy_wasm_idempotency_vm_reload{job="envoy",instance="a"}', values: '0x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyFilterAbsent",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyFilterAbsent stays quiet
  interval: 1m
  input_series:
  - { series: 'envoy_wasm_idempotency_vm_reload{job="envoy",instance="a"}', values: '0x40' }
  - { series: 'idempotency_executed{job="envoy",instance="a"}', values: '0x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyFilterAbsent",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyInternalErrors fires
  interval: 1m
  input_series:
  - { series: 'idempotency_host_errors{job="envoy",instance="a"}', values: '0x15 1x25' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyInternalErrors",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyInternalErrors stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_host_errors{job="envoy",instance="a"}', values: '1x40' }
  - { series: 'idempotency_unexpected_events{job="envoy",instance="a"}', values: '0x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyInternalErrors",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyRouteMisconfigured fires
  interval: 1m
  input_series:
  - { series: 'idempotency_rejected_misconfigured{job="envoy",instance="a"}', values: '0x19 1x25' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyRouteMisconfigured",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyRouteMisconfigured stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_rejected_misconfigured{job="envoy",instance="a"}', values: '7x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyRouteMisconfigured",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyCallersUnknown fires
  interval: 1m
  input_series:
  - { series: 'idempotency_executed{job="envoy",instance="a"}', values: '0+60x40' }
  - { series: 'idempotency_replayed{job="envoy",instance="a"}', values: '0+10x40' }
  - { series: 'idempotency_rejected_invalid_scope{job="envoy",instance="a"}', values: '0+20x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyCallersUnknown",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyCallersUnknown stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_executed{job="envoy",instance="a"}', values: '0+60x40' }
  - { series: 'idempotency_replayed{job="envoy",instance="a"}', values: '0+10x40' }
  - { series: 'idempotency_rejected_invalid_scope{job="envoy",instance="a"}', values: '0+1x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyCallersUnknown",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyRecordsStayOpen fires
  interval: 1m
  input_series:
  - { series: 'idempotency_settle_open_records{job="settle",instance="a"}', values: '1x40' }
  - { series: 'idempotency_settle_oldest_open_record_age_seconds{job="settle",instance="a"}', values: '0+60x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyRecordsStayOpen",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyRecordsStayOpen stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_settle_open_records{job="settle",instance="a"}', values: '200x40' }
  - { series: 'idempotency_settle_oldest_open_record_age_seconds{job="settle",instance="a"}', values: '45x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyRecordsStayOpen",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencySettleAbsent fires
  interval: 1m
  input_series:
  - { series: 'idempotency_settle_store_up{job="settle",instance="a"}', values: '1x5 stale' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencySettleAbsent",alertstate="firing"}) or vector(0)
    eval_time: 3h
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencySettleAbsent stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_settle_store_up{job="settle",instance="a"}', values: '1x5 stale' }
  - { series: 'idempotency_settle_store_up{job="settle",instance="b"}', values: '_x8 1x30' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencySettleAbsent",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencySettleWithoutStore fires
  interval: 1m
  input_series:
  - { series: 'idempotency_settle_store_up{job="settle",instance="a"}', values: '1x10 0x30' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencySettleWithoutStore",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencySettleWithoutStore stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_settle_store_up{job="settle",instance="a"}', values: '1x19 0x2 1x18' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencySettleWithoutStore",alertstate="firing"}) or vector(0)
    eval_time: 22m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyCommitsNotSynchronous fires
  # The setting is cleared in minute 10, and set again in minute 30.
  interval: 1m
  input_series:
  - { series: 'idempotency_synchronous_commits{job="envoy",instance="a"}', values: '2x9 0x19 2x10' }
  - { series: 'idempotency_capacity_store_bytes{job="envoy",instance="a"}', values: '8192x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyCommitsNotSynchronous",alertstate="firing"}) or vector(0)
    eval_time: 14m
    exp_samples: [ { labels: '{}', value: 0 } ]
  - expr: count(ALERTS{alertname="IdempotencyCommitsNotSynchronous",alertstate="firing"}) or vector(0)
    eval_time: 15m
    exp_samples: [ { labels: '{}', value: 1 } ]
  - expr: count(ALERTS{alertname="IdempotencyCommitsNotSynchronous",alertstate="firing"}) or vector(0)
    eval_time: 29m
    exp_samples: [ { labels: '{}', value: 1 } ]
  - expr: count(ALERTS{alertname="IdempotencyCommitsNotSynchronous",alertstate="firing"}) or vector(0)
    eval_time: 30m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyCommitsNotSynchronous fires
  # Envoy restarts meanwhile.
  interval: 1m
  input_series:
  - { series: 'idempotency_synchronous_commits{job="envoy",instance="a"}', values: '2x9 0x9 stale _x3 0x180' }
  - { series: 'idempotency_capacity_store_bytes{job="envoy",instance="a"}', values: '8192x19 stale _x3 0 8192x179' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyCommitsNotSynchronous",alertstate="firing"}) or vector(0)
    eval_time: 3h
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyCommitsNotSynchronous fires
  # A new pod with another address replaces the only one that has seen synchronous commits.
  interval: 1m
  input_series:
  - { series: 'idempotency_synchronous_commits{job="envoy",instance="a"}', values: '2x9 stale' }
  - { series: 'idempotency_capacity_store_bytes{job="envoy",instance="a"}', values: '8192x9 stale' }
  - { series: 'idempotency_synchronous_commits{job="envoy",instance="b"}', values: '_x12 0x180' }
  - { series: 'idempotency_capacity_store_bytes{job="envoy",instance="b"}', values: '_x12 0 8192x179' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyCommitsNotSynchronous",alertstate="firing"}) or vector(0)
    eval_time: 3h
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyCommitsNotSynchronous fires
  # Another Envoy of the job has another PostgreSQL, which keeps its standby.
  interval: 1m
  input_series:
  - { series: 'idempotency_synchronous_commits{job="envoy",instance="a"}', values: '2x9 0x30' }
  - { series: 'idempotency_capacity_store_bytes{job="envoy",instance="a"}', values: '8192x40' }
  - { series: 'idempotency_synchronous_commits{job="envoy",instance="b"}', values: '2x40' }
  - { series: 'idempotency_capacity_store_bytes{job="envoy",instance="b"}', values: '8192x40' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="IdempotencyCommitsNotSynchronous",alertstate="firing"}) or vector(0)
    eval_time: 15m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencyCommitsNotSynchronous stays quiet
  # The setting is cleared for only four minutes.
  interval: 1m
  input_series:
  - { series: 'idempotency_synchronous_commits{job="envoy",instance="a"}', values: '2x9 0x3 2x26' }
  - { series: 'idempotency_capacity_store_bytes{job="envoy",instance="a"}', values: '8192x40' }
  promql_expr_test:
  - expr: count(max_over_time(ALERTS{alertname="IdempotencyCommitsNotSynchronous",alertstate="firing"}[40m])) or vector(0)
    eval_time: 40m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyCommitsNotSynchronous stays quiet
  # These stores never had a standby, unlike that of another Envoy in the job, in another job, or in another namespace.
  interval: 1m
  input_series:
  - { series: 'idempotency_synchronous_commits{job="envoy",instance="a"}', values: '2x40' }
  - { series: 'idempotency_capacity_store_bytes{job="envoy",instance="a"}', values: '8192x40' }
  - { series: 'idempotency_synchronous_commits{job="envoy",instance="b"}', values: '0x40' }
  - { series: 'idempotency_capacity_store_bytes{job="envoy",instance="b"}', values: '8192x40' }
  - { series: 'idempotency_synchronous_commits{job="other",instance="c"}', values: '0x40' }
  - { series: 'idempotency_capacity_store_bytes{job="other",instance="c"}', values: '8192x40' }
  - { series: 'idempotency_synchronous_commits{job="envoy",namespace="other",instance="d"}', values: '0x40' }
  - { series: 'idempotency_capacity_store_bytes{job="envoy",namespace="other",instance="d"}', values: '8192x40' }
  promql_expr_test:
  - expr: count(max_over_time(ALERTS{alertname="IdempotencyCommitsNotSynchronous",alertstate="firing"}[40m])) or vector(0)
    eval_time: 40m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencyCommitsNotSynchronous stays quiet
  # Neither a restarted Envoy nor a new pod can reach the store yet.
  interval: 1m
  input_series:
  - { series: 'idempotency_synchronous_commits{job="envoy",instance="a"}', values: '2x9 0x30' }
  - { series: 'idempotency_capacity_store_bytes{job="envoy",instance="a"}', values: '8192x9 0x30' }
  - { series: 'idempotency_synchronous_commits{job="envoy",instance="b"}', values: '_x10 0x30' }
  - { series: 'idempotency_capacity_store_bytes{job="envoy",instance="b"}', values: '_x10 0x30' }
  promql_expr_test:
  - expr: count(max_over_time(ALERTS{alertname="IdempotencyCommitsNotSynchronous",alertstate="firing"}[40m])) or vector(0)
    eval_time: 40m
    exp_samples: [ { labels: '{}', value: 0 } ]
- name: IdempotencySettingsNotLive fires
  interval: 1m
  input_series:
  - { series: 'idempotency_run_earlier_settings{job="envoy",instance="a"}', values: '0x10 1x30' }
  promql_expr_test:
  - expr: count(max_over_time(ALERTS{alertname="IdempotencySettingsNotLive",alertstate="firing"}[40m])) or vector(0)
    eval_time: 40m
    exp_samples: [ { labels: '{}', value: 1 } ]
- name: IdempotencySettingsNotLive stays quiet
  interval: 1m
  input_series:
  - { series: 'idempotency_run_earlier_settings{job="envoy",instance="a"}', values: '0x10 1x3 0x26' }
  promql_expr_test:
  - expr: count(max_over_time(ALERTS{alertname="IdempotencySettingsNotLive",alertstate="firing"}[40m])) or vector(0)
    eval_time: 40m
    exp_samples: [ { labels: '{}', value: 0 } ]
