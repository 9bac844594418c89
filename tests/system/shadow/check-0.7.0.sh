check() {
  curl -s "$1" | sed -E 's/^(envoy_[a-z]+custom_)?idempotency_//; s/[{].*[}]//' | awk '
    { count[$1] += $2 }
    /^(envoy_wasm_.*idempotency.*_vm_reload_|panics )/ && $2 > 0 { print; problems++ }
    END {
      total = split("store_errors shadow_unchecked shadow_several_attempts stored_with_retry_after " \
        "shadow_other_status shadow_rejected shadow_mismatches shadow_failed_replies " \
        "shadow_not_kept_replies scope_unstable bypassed_key_ignored", names)
      for (i = 1; i <= total; i++) {
        if (!(names[i] in count)) { print names[i], "is missing"; problems++ }
        else if (count[names[i]] > 0) { print names[i], count[names[i]]; problems++ }
      }
      claimed = count["shadow_executed"] + 0
      if (claimed == 0) print "NO EVIDENCE: no request was claimed in the store"
      else print (problems ? "NOT YET:" : "PASS:"), claimed, "claimed"
    }'
}
