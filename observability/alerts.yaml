# Prometheus alert rules for the filter. The names are Envoy's, of /stats/prometheus; docs/reference/metrics.md says what each
# metric counts. `runbook_url` is a path in this repository: `make dist RUNBOOKS=https://…` puts an address before it.
#
# `critical` says that a request may have run twice, or that requests are refused or will be within hours: look now.
# `warning`: open a ticket, and look today.
#
# No alert selects its metrics by a pattern, which Google's managed Prometheus refuses. Only the last group does.
groups:
- name: idempotency
  rules:
  - alert: IdempotencyUnprotectedRequests
    expr: increase(idempotency_unprotected[5m]) > 0
    labels: { severity: critical }
    annotations:
      summary: 'Requests run without protection on {{ $labels.instance }}'
      description: '{{ $value | printf "%.0f" }} requests of the last 5 minutes were forwarded without a claim: the store did not answer and on_store_error is allow. Their retries may run again.'
      runbook_url: docs/runbooks/store-outage.md#idempotencyunprotectedrequests

  - alert: IdempotencyKeysIgnored
    expr: increase(idempotency_bypassed_key_ignored[15m]) > 0
    labels: { severity: warning }
    annotations:
      summary: 'Requests with a key are not covered on {{ $labels.instance }}'
      description: '{{ $value | printf "%.0f" }} requests of the last 15 minutes had an idempotency key, but no rule covers them. Their clients believe that they are protected, and their retries run again.'
      runbook_url: docs/runbooks/requests.md#idempotencykeysignored

  - alert: IdempotencyStoreUnreachable
    # A share, so that one slow operation among thousands does not page; at least 5 in all, so that one of two does not.
    # Those sums stay high for 5 minutes, so errors must also keep coming: in the last minute, or between the last two scrapes.
    # They do even in a quiet shop, because the filter keeps trying to release the key of a refused request.
    expr: |
      rate(idempotency_store_errors[5m])
        / (
          rate(idempotency_store_errors[5m]) + rate(idempotency_executed[5m]) + rate(idempotency_replayed[5m])
          + rate(idempotency_conflicts[5m]) + rate(idempotency_mismatches[5m]) + rate(idempotency_failed_replies[5m])
          + rate(idempotency_not_kept_replies[5m]) + rate(idempotency_shadow_executed[5m])
        ) > 0.05
      and increase(idempotency_store_errors[5m]) >= 5
      and (idempotency_store_errors > idempotency_store_errors offset 1m or irate(idempotency_store_errors[5m]) > 0)
    for: 3m
    labels: { severity: critical }
    annotations:
      summary: 'The idempotency store does not answer {{ $labels.instance }}, or refuses writes'
      description: '{{ $value | humanizePercentage }} of the store operations failed. Covered requests get 503, or run unprotected under on_store_error allow. If IdempotencyStoreFull fires too, the store is full.'
      runbook_url: docs/runbooks/store-outage.md#idempotencystoreunreachable

  - alert: IdempotencyStoreSlow
    expr: |
      histogram_quantile(0.99, sum by (job, instance, le) (rate(idempotency_store_ms_bucket[5m]))) > 100
      and sum by (job, instance) (increase(idempotency_store_ms_count[5m])) >= 100
    for: 10m
    labels: { severity: warning }
    annotations:
      summary: 'The idempotency store is slow for {{ $labels.instance }}'
      description: 'One in a hundred operations takes longer than {{ $value | printf "%.0f" }} ms. Beyond store.redis.timeout it counts as no answer.'
      runbook_url: docs/runbooks/store-outage.md#idempotencystoreslow

  - alert: IdempotencyQuotaFilling
    expr: |
      idempotency_capacity_records / (idempotency_capacity_records_limit > 0) >= 0.8
      or idempotency_capacity_response_bytes / (idempotency_capacity_response_bytes_limit > 0) >= 0.8
      or idempotency_capacity_label_bytes / (idempotency_capacity_label_bytes_limit > 0) >= 0.8
    for: 1m
    labels: { severity: warning }
    annotations:
      summary: 'A quota of {{ $labels.instance }} is almost used up'
      description: 'The quota is {{ $value | humanizePercentage }} full. At 100%, new requests are refused, or their responses are no longer stored.'
      runbook_url: docs/runbooks/store-full.md#idempotencyquotafilling

  - alert: IdempotencyQuotaRunningOut
    # The first condition says that the quota can't sustain the recent rate; a record counts for up to 1.1 times its TTL.
    # The second says that it will be used up within 4 hours, so that the daily peak of a healthy shop doesn't page.
    expr: |
      (
        1.1 * rate(idempotency_capacity_record_seconds[10m]) / (idempotency_capacity_records_limit > 0) > 1
        and predict_linear(idempotency_capacity_records[10m], 4 * 3600) > idempotency_capacity_records_limit
      ) or (
        1.1 * rate(idempotency_capacity_response_byte_seconds[10m]) / (idempotency_capacity_response_bytes_limit > 0) > 1
        and predict_linear(idempotency_capacity_response_bytes[10m], 4 * 3600) > idempotency_capacity_response_bytes_limit
      )
    for: 2m
    labels: { severity: critical }
    annotations:
      summary: 'A quota of {{ $labels.instance }} will be used up within 4 hours'
      description: 'The traffic of the last 10 minutes is {{ $value | printf "%.1f" }} times what the quota can sustain. Once it is used up, new requests are refused, or their responses are no longer stored.'
      runbook_url: docs/runbooks/store-full.md#idempotencyquotarunningout

  - alert: IdempotencyStoreFilling
    expr: idempotency_capacity_store_bytes / (idempotency_capacity_store_bytes_limit > 0) >= 0.8
    for: 1m
    labels: { severity: warning }
    annotations:
      summary: 'The idempotency store of {{ $labels.instance }} is almost full'
      description: 'Redis or the database has reached {{ $value | humanizePercentage }} of its limit. At 100%, it accepts no new key.'
      runbook_url: docs/runbooks/store-full.md#idempotencystorefilling

  - alert: IdempotencyResponsesDropped
    expr: increase(idempotency_capacity_responses_dropped[5m]) > 0
    labels: { severity: critical }
    annotations:
      summary: '{{ $labels.instance }} has no room to store responses'
      description: '{{ $value | printf "%.0f" }} responses of the last 5 minutes were dropped, because max_bytes or a share of it is used up. Their retries get 409 instead of a replay.'
      runbook_url: docs/runbooks/store-full.md#idempotencyresponsesdropped

  - alert: IdempotencyStoreFull
    expr: increase(idempotency_store_full[5m]) > 0
    labels: { severity: critical }
    annotations:
      summary: 'The idempotency store of {{ $labels.instance }} is full, or its quota is used up'
      description: '{{ $value | printf "%.0f" }} writes of the last 5 minutes found no room. New requests get 503, or may run unprotected under on_store_error allow.'
      runbook_url: docs/runbooks/store-full.md#idempotencystorefull

  - alert: IdempotencyOverShare
    expr: increase(idempotency_over_share[5m]) > 0
    for: 2m
    labels: { severity: warning }
    annotations:
      summary: 'A caller of {{ $labels.instance }} uses more than its share'
      description: '{{ $value | printf "%.0f" }} requests of the last 5 minutes were refused 429 over-share. Nothing ran. Other callers are served.'
      runbook_url: docs/runbooks/store-full.md#idempotencyovershare

  - alert: IdempotencyRecordsUnreadable
    expr: increase(idempotency_unreadable[15m]) > 0
    labels: { severity: critical }
    annotations:
      summary: 'Stored responses can not be decrypted by {{ $labels.instance }}'
      description: '{{ $value | printf "%.0f" }} retries of the last 15 minutes were refused 409 response-not-kept, because no key of protect.keys opens their response. Nothing ran again.'
      runbook_url: docs/runbooks/configuration.md#idempotencyrecordsunreadable

  - alert: IdempotencyRedisEvicts
    expr: idempotency_redis_evicting > 0
    for: 1m
    labels: { severity: critical }
    annotations:
      summary: 'Redis may evict idempotency records of {{ $labels.instance }}'
      description: '{{ $value | printf "%.0f" }} workers found a maxmemory-policy other than noeviction. A key whose record was evicted runs again.'
      runbook_url: docs/runbooks/lost-records.md#idempotencyredisevicts

  - alert: IdempotencyRedisCanLoseRecords
    expr: idempotency_redis_without_aof > 0 or idempotency_redis_eviction_unknown > 0
    for: 1m
    labels: { severity: warning }
    annotations:
      summary: 'Redis can lose idempotency records of {{ $labels.instance }}'
      description: 'Redis has no append-only file, or does not say whether it evicts. A key whose record is lost runs again.'
      runbook_url: docs/runbooks/lost-records.md#idempotencyrediscanloserecords

  - alert: IdempotencyRedisLostRecords
    expr: increase(idempotency_redis_losses[15m]) > 0
    labels: { severity: critical }
    annotations:
      summary: 'Redis has lost idempotency records of {{ $labels.instance }}'
      description: 'A record that Redis had accepted is gone before its time. Retries of the lost records run again.'
      runbook_url: docs/runbooks/lost-records.md#idempotencyredislostrecords

  - alert: IdempotencyRecordsEvicted
    expr: increase(idempotency_evictions[15m]) > 0
    labels: { severity: critical }
    annotations:
      summary: 'The embedded store of {{ $labels.instance }} drops records before their time'
      description: '{{ $value | printf "%.0f" }} completed records were dropped in 15 minutes to make room. Their retries run again.'
      runbook_url: docs/runbooks/store-full.md#idempotencyrecordsevicted

  - alert: IdempotencyAbandonedRecords
    expr: increase(idempotency_takeovers[15m]) > 0
    labels: { severity: warning }
    annotations:
      summary: 'Abandoned keys were run again by {{ $labels.instance }}'
      description: '{{ $value | printf "%.0f" }} records in 15 minutes belonged to a worker that died. The service may have run before, and ran again as attempt 2 or later.'
      runbook_url: docs/runbooks/expired-locks.md#idempotencyabandonedrecords

  - alert: IdempotencyClaimsLost
    # Not stale_writes: those of claims that were given back are harmless.
    expr: increase(idempotency_claims_lost[15m]) > 0
    labels: { severity: critical }
    annotations:
      summary: 'A worker of {{ $labels.instance }} lost its claim while it still executed'
      description: '{{ $value | printf "%.0f" }} writes in 15 minutes came after another claim had taken the key over: both may have run.'
      runbook_url: docs/runbooks/expired-locks.md#idempotencyclaimslost

  - alert: IdempotencyRecordNeedsDecision
    # A failure counts when it happens, and an abandoned record with its first 424. `increase` misses what was counted
    # before the first scrape, so any count also fires if its series is new, or if its Envoy has just started. A series
    # is new only after a gap of 10 minutes: `increase` sees across a shorter one.
    expr: |
      increase(idempotency_retained_status[15m]) > 0 or increase(idempotency_retained_timeout[15m]) > 0
      or increase(idempotency_retained_reset[15m]) > 0 or increase(idempotency_retained_truncated[15m]) > 0
      or increase(idempotency_retained_client_gone[15m]) > 0 or increase(idempotency_retained_intermediary[15m]) > 0
      or increase(idempotency_retained_replaced[15m]) > 0 or increase(idempotency_retained_redirected[15m]) > 0
      or increase(idempotency_retained_forgotten[15m]) > 0 or increase(idempotency_failed_replies[15m]) > 0
      or (idempotency_retained_status > 0 unless count_over_time(idempotency_retained_status[10m] offset 15m))
      or (idempotency_retained_timeout > 0 unless count_over_time(idempotency_retained_timeout[10m] offset 15m))
      or (idempotency_retained_reset > 0 unless count_over_time(idempotency_retained_reset[10m] offset 15m))
      or (idempotency_retained_truncated > 0 unless count_over_time(idempotency_retained_truncated[10m] offset 15m))
      or (idempotency_retained_client_gone > 0 unless count_over_time(idempotency_retained_client_gone[10m] offset 15m))
      or (idempotency_retained_intermediary > 0 unless count_over_time(idempotency_retained_intermediary[10m] offset 15m))
      or (idempotency_retained_replaced > 0 unless count_over_time(idempotency_retained_replaced[10m] offset 15m))
      or (idempotency_retained_redirected > 0 unless count_over_time(idempotency_retained_redirected[10m] offset 15m))
      or (idempotency_retained_forgotten > 0 unless count_over_time(idempotency_retained_forgotten[10m] offset 15m))
      or (idempotency_failed_replies > 0 unless count_over_time(idempotency_failed_replies[10m] offset 15m))
      or (
        idempotency_retained_status > 0 or idempotency_retained_timeout > 0 or idempotency_retained_reset > 0
        or idempotency_retained_truncated > 0 or idempotency_retained_client_gone > 0 or idempotency_retained_intermediary > 0
        or idempotency_retained_replaced > 0 or idempotency_retained_redirected > 0 or idempotency_retained_forgotten > 0
        or idempotency_failed_replies > 0
      ) and on (job, instance) envoy_server_uptime < 900
    labels: { severity: warning }
    annotations:
      summary: 'A request behind {{ $labels.instance }} has an unknown outcome, and its key is blocked'
      description: 'A record has failed, or a retry got 424. Open a ticket: somebody must find out whether the request took effect, and resolve the record. When it expires, a retry runs again. This alert ends by itself, also if the record stays open.'
      runbook_url: docs/runbooks/blocked-payments.md#idempotencyrecordneedsdecision

  - alert: IdempotencyFailedRecordsRising
    # Every reason by name: Prometheus can't take the rate of several names at once.
    expr: |
      (
        increase(idempotency_retained_status[10m]) + increase(idempotency_retained_timeout[10m])
        + increase(idempotency_retained_reset[10m]) + increase(idempotency_retained_truncated[10m])
        + increase(idempotency_retained_client_gone[10m]) + increase(idempotency_retained_intermediary[10m])
        + increase(idempotency_retained_replaced[10m]) + increase(idempotency_retained_redirected[10m])
      ) / increase(idempotency_executed[10m]) > 0.05
      and (
        increase(idempotency_retained_status[10m]) + increase(idempotency_retained_timeout[10m])
        + increase(idempotency_retained_reset[10m]) + increase(idempotency_retained_truncated[10m])
        + increase(idempotency_retained_client_gone[10m]) + increase(idempotency_retained_intermediary[10m])
        + increase(idempotency_retained_replaced[10m]) + increase(idempotency_retained_redirected[10m])
      ) >= 10
    for: 5m
    labels: { severity: warning }
    annotations:
      summary: 'Executions behind {{ $labels.instance }} end without a known success'
      description: '{{ $value | humanizePercentage }} of the executions of the last 10 minutes ended in a failed record. Their retries get 424.'
      runbook_url: docs/runbooks/blocked-payments.md#idempotencyfailedrecordsrising

  - alert: IdempotencyConflictStorm
    expr: |
      rate(idempotency_conflicts[5m])
        / (rate(idempotency_conflicts[5m]) + rate(idempotency_executed[5m]) + rate(idempotency_replayed[5m])) > 0.5
      and rate(idempotency_conflicts[5m]) > 1
    for: 5m
    labels: { severity: warning }
    annotations:
      summary: 'Most requests to {{ $labels.instance }} are duplicates of one that still runs'
      description: '{{ $value | humanizePercentage }} of the answers are 409 in-flight.'
      runbook_url: docs/runbooks/slow-service.md#idempotencyconflictstorm

  - alert: IdempotencyMismatches
    expr: |
      rate(idempotency_mismatches[15m])
        / (rate(idempotency_mismatches[15m]) + rate(idempotency_executed[15m]) + rate(idempotency_replayed[15m])) > 0.05
      and increase(idempotency_mismatches[15m]) >= 10
    for: 5m
    labels: { severity: warning }
    annotations:
      summary: 'Clients of {{ $labels.instance }} use one key for different requests'
      description: '{{ $value | humanizePercentage }} of the answers are 422 mismatch.'
      runbook_url: docs/runbooks/requests.md#idempotencymismatches

  - alert: IdempotencyOutboxFilling
    # A short outage of the store leaves a few writes for seconds.
    expr: min_over_time(idempotency_outbox[5m]) > 0 and idempotency_outbox > 50
    for: 2m
    labels: { severity: warning }
    annotations:
      summary: 'Writes to the idempotency store wait on {{ $labels.instance }}'
      description: '{{ $value | printf "%.0f" }} writes wait. Each blocks its key: retries get 409.'
      runbook_url: docs/runbooks/store-outage.md#idempotencyoutboxfilling

  - alert: IdempotencyWritesLost
    expr: increase(idempotency_outbox_dropped[15m]) > 0
    labels: { severity: critical }
    annotations:
      summary: '{{ $labels.instance }} gave up writes to its store'
      description: '{{ $value | printf "%.0f" }} writes were given up in 15 minutes. If they were completions, their retries get 424, or run again under on_abandoned takeover.'
      runbook_url: docs/runbooks/store-outage.md#idempotencywriteslost

  - alert: IdempotencyExecutionMemoryFilling
    # This memory fills and empties within seconds, so a single peak counts.
    expr: max_over_time(idempotency_capacity_detached_percent[5m]) >= 80
    labels: { severity: warning }
    annotations:
      summary: 'A worker of {{ $labels.instance }} has little memory left for detached executions'
      description: 'Running requests have taken {{ $value | printf "%.0f" }}% of it. At 100%, new requests are refused.'
      runbook_url: docs/runbooks/slow-service.md#idempotencyexecutionmemoryfilling

  - alert: IdempotencyExecutionUnavailable
    expr: increase(idempotency_execution_unavailable[5m]) > 0
    for: 2m
    labels: { severity: warning }
    annotations:
      summary: 'Requests are refused for want of memory or of a way to the service by {{ $labels.instance }}'
      description: '{{ $value | printf "%.0f" }} requests of the last 5 minutes were refused 503 execution-unavailable. Nothing ran.'
      runbook_url: docs/runbooks/slow-service.md#idempotencyexecutionunavailable

  - alert: IdempotencyRunsInline
    # The long window keeps the alert on between the payments of a quiet shop. The short one ends it soon after a burst.
    expr: |
      rate(idempotency_detached_inline[15m]) / (rate(idempotency_detached_inline[15m]) + rate(idempotency_detached[15m])) > 0.1
      unless rate(idempotency_detached_inline[5m]) / (rate(idempotency_detached_inline[5m]) + rate(idempotency_detached[5m])) <= 0.1
    for: 15m
    labels: { severity: warning }
    annotations:
      summary: 'Requests of detached rules run inline on {{ $labels.instance }}'
      description: '{{ $value | humanizePercentage }} of those requests were not detached, probably because of a new route or listener. If the client of such a request times out, Envoy cancels the request, and its outcome is unknown.'
      runbook_url: docs/runbooks/configuration.md#idempotencyrunsinline

  - alert: IdempotencyServiceStaysUnavailable
    # Waits fail now, and also failed at least 7 minutes ago, so one restart of up to 4 minutes doesn't page. A quiet shop
    # has hours between two payments. So the alert looks further back if at least half of the recent payments have failed.
    expr: |
      increase(idempotency_service_wait_failures[3m]) > 0
      and (
        increase(idempotency_service_wait_failures[15m] offset 7m) > 0
        or increase(idempotency_service_wait_failures[6h] offset 7m) > 0
          and 2 * increase(idempotency_service_wait_failures[15m]) >= increase(idempotency_executed[15m])
      )
    labels: { severity: critical }
    annotations:
      summary: 'Requests keep waiting in vain for the service behind {{ $labels.instance }}'
      description: '{{ $value | printf "%.0f" }} requests of the last 3 minutes waited for the service without success. They did not run. The service is down, or nobody has ended a pause.'
      runbook_url: docs/runbooks/slow-service.md#idempotencyservicestaysunavailable

  - alert: IdempotencyBodyNotReadable
    expr: increase(idempotency_headers_stop_iteration_missing[5m]) > 0
    labels: { severity: critical }
    annotations:
      summary: '{{ $labels.instance }} cannot read request bodies'
      description: '{{ $value | printf "%.0f" }} requests of the last 5 minutes were refused 408, most likely because allow_on_headers_stop_iteration is missing.'
      runbook_url: docs/runbooks/configuration.md#idempotencybodynotreadable

  - alert: IdempotencyRouteMisconfigured
    expr: increase(idempotency_rejected_misconfigured[5m]) > 0
    labels: { severity: critical }
    annotations:
      summary: 'A route of {{ $labels.instance }} names a rule that does not exist'
      description: '{{ $value | printf "%.0f" }} requests of the last 5 minutes were refused 500. The log of Envoy names the route.'
      runbook_url: docs/runbooks/configuration.md#idempotencyroutemisconfigured

  - alert: IdempotencyCallersUnknown
    # Some clients forget a header; a gateway that no longer identifies them forgets it for most.
    expr: |
      rate(idempotency_rejected_invalid_scope[5m])
        / (
          rate(idempotency_rejected_invalid_scope[5m]) + rate(idempotency_executed[5m]) + rate(idempotency_replayed[5m])
        ) > 0.05
      and increase(idempotency_rejected_invalid_scope[5m]) >= 10
    for: 1m
    labels: { severity: critical }
    annotations:
      summary: 'Callers of {{ $labels.instance }} can not be identified'
      description: '{{ $value | humanizePercentage }} of the requests were refused 400, because a part of the scope is missing or not valid.'
      runbook_url: docs/runbooks/requests.md#idempotencycallersunknown

  - alert: IdempotencyVmFailed
    expr: |
      increase(envoy_wasm_idempotency_vm_reload_success[10m]) > 0
      or increase(envoy_wasm_idempotency_vm_reload_failure[10m]) > 0
      or increase(envoy_wasm_idempotency_vm_reload_backoff[10m]) > 0
      or increase(idempotency_panics[10m]) > 0
    labels: { severity: critical }
    annotations:
      summary: 'The filter''s VM trapped, or the native module panicked, on {{ $labels.instance }}'
      description: 'A worker lost its VM and with it every claim that it held. Requests on it are refused until it has a new one, and run unprotected under FAIL_OPEN. A panic of the native module costs one request.'
      runbook_url: docs/runbooks/filter-failed.md#idempotencyvmfailed

  - alert: IdempotencyFilterAbsent
    # The filter defines its metrics as it loads; Envoy defines those of the plugin also where its VM failed.
    expr: envoy_wasm_idempotency_vm_reload unless on (job, instance) idempotency_executed
    for: 2m
    labels: { severity: critical }
    annotations:
      summary: '{{ $labels.instance }} has the plugin configured, but the filter does not run'
      description: 'The filter was never loaded. Under FAIL_OPEN every request passes unprotected.'
      runbook_url: docs/runbooks/filter-failed.md#idempotencyfilterabsent

  - alert: IdempotencyInternalErrors
    expr: increase(idempotency_unexpected_events[15m]) > 0 or increase(idempotency_host_errors[15m]) > 0
    labels: { severity: warning }
    annotations:
      summary: 'The filter met something on {{ $labels.instance }} that it should not'
      description: 'unexpected_events or host_errors rose.'
      runbook_url: docs/runbooks/filter-failed.md#idempotencyinternalerrors

# This rule reads a week of samples. In a group of its own, it can't delay the alerts above.
- name: idempotency-postgres
  rules:
  - alert: IdempotencyCommitsNotSynchronous
    # The gauge is also 0 until the store has answered, and so is the store's size. The first half finds an Envoy whose own
    # commits were synchronous. The second is for a new pod, which has another address and so no history: commits were
    # synchronous in its job, and now are for none of the job's Envoys.
    expr: |
      count by (job, namespace) (
        idempotency_synchronous_commits == 0 and idempotency_capacity_store_bytes > 0
        and max_over_time(idempotency_synchronous_commits[7d]) > 0
      ) or (
        count by (job, namespace) (idempotency_synchronous_commits == 0 and idempotency_capacity_store_bytes > 0)
        and max by (job, namespace) (max_over_time(idempotency_synchronous_commits[7d])) > 0
        unless max by (job, namespace) (idempotency_synchronous_commits) > 0
      )
    for: 5m
    labels: { severity: warning }
    annotations:
      summary: 'PostgreSQL no longer waits for a standby in the job {{ $labels.job }}'
      description: 'Commits were synchronous within the last 7 days, and now are not. A failover can lose records, and their retries run again. Set synchronous_standby_names again. This alert ends by itself after 7 days, also if nobody does.'
      runbook_url: docs/runbooks/lost-records.md#idempotencycommitsnotsynchronous

# This metric is that of `idempotency run --admin-listen`.
- name: idempotency-run
  rules:
  - alert: IdempotencySettingsNotLive
    expr: idempotency_run_earlier_settings > 0
    for: 5m
    labels: { severity: warning }
    annotations:
      summary: '{{ $labels.instance }} serves with earlier settings'
      description: 'run has not applied the settings in its files or flags. Its log says why. A rule that only the new settings have protects nothing.'
      runbook_url: docs/runbooks/configuration.md#idempotencysettingsnotlive

# These metrics are those of `idempotency settle` and `run --settle`. Without either, the group is silent.
- name: idempotency-settle
  rules:
  - alert: IdempotencyRecordsStayOpen
    # Keep the age well below failed_ttl: when a record expires, its retry runs again.
    expr: idempotency_settle_open_records > 0 and idempotency_settle_oldest_open_record_age_seconds > 900
    for: 1m
    labels: { severity: warning }
    annotations:
      summary: 'The service does not settle the open records of {{ $labels.instance }}'
      description: '{{ $value | printf "%.0f" }} records are open, the oldest for more than 15 minutes. Their retries get 424, and run again when the record expires.'
      runbook_url: docs/runbooks/blocked-payments.md#idempotencyrecordsstayopen

  - alert: IdempotencySettleWithoutStore
    expr: idempotency_settle_store_up == 0
    for: 5m
    labels: { severity: warning }
    annotations:
      summary: 'settle on {{ $labels.instance }} can not read the store'
      description: 'It finds no new open records, so nobody asks about them, and IdempotencyRecordsStayOpen does not count them.'
      runbook_url: docs/runbooks/blocked-payments.md#idempotencysettlewithoutstore

  - alert: IdempotencySettleAbsent
    # Without the instance, because a new pod has another address. It fires for a week, the failed_ttl that `init` writes.
    expr: |
      count by (job, namespace) (last_over_time(idempotency_settle_store_up[7d]))
        unless count by (job, namespace) (idempotency_settle_store_up)
    for: 5m
    labels: { severity: warning }
    annotations:
      summary: 'settle no longer runs in the job {{ $labels.job }}'
      description: 'Blocked payments are not being resolved, and IdempotencyRecordsStayOpen can not fire. Their retries get 424, and run again when the record expires.'
      runbook_url: docs/runbooks/blocked-payments.md#idempotencysettleabsent

# Only the proxies of the Helm chart have these metrics.
- name: idempotency-chart
  rules:
  - alert: IdempotencyBackstopRefuses
    # The names of Istio, and of Envoy Gateway. An upgrade can cause refusals until older connections have drained.
    expr: |
      increase(envoy_http_rbac_idempotency_backstop_{authz_dry_run_result="denied"}[5m]) > 0
      or increase(envoy_http_rbac_shadow_denied{envoy_rbac_http_prefix=~"idempotency_backstop_.*"}[5m]) > 0
    for: 7m
    labels: { severity: critical }
    annotations:
      summary: 'The backstop refuses requests on {{ $labels.instance }}'
      description: '{{ $value | printf "%.0f" }} requests of the last 5 minutes got 503, because the proxy lacks the filter or is still in shadow mode. They did not run.'
      runbook_url: docs/runbooks/filter-failed.md#idempotencybackstoprefuses

# Envoy's own metrics have the plugin's name, which in a mesh only contains `idempotency`. On Istio, those of the backstop
# have the `name` of a Gateway's HTTPS server. This group records their sums under the names that the alerts and the
# dashboard read. On Google's managed Prometheus, delete it: see docs/reference/metrics.md#googles-managed-prometheus.
- name: idempotency-plugin-names
  interval: 15s
  rules:
  - record: envoy_wasm_idempotency_vm_reload
    expr: sum without () ({__name__=~"envoy_wasm_(.+idempotency.*|idempotency.+)_vm_reload"})
    labels: { plugin: other }
  - record: envoy_wasm_idempotency_vm_reload_success
    expr: sum without () ({__name__=~"envoy_wasm_(.+idempotency.*|idempotency.+)_vm_reload_success"})
    labels: { plugin: other }
  - record: envoy_wasm_idempotency_vm_reload_failure
    expr: sum without () ({__name__=~"envoy_wasm_(.+idempotency.*|idempotency.+)_vm_reload_failure"})
    labels: { plugin: other }
  - record: envoy_wasm_idempotency_vm_reload_backoff
    expr: sum without () ({__name__=~"envoy_wasm_(.+idempotency.*|idempotency.+)_vm_reload_backoff"})
    labels: { plugin: other }
  - record: envoy_http_rbac_idempotency_backstop_
    expr: sum without () ({__name__=~"envoy_http_.+_rbac_idempotency_backstop_"})
    labels: { server: named }
