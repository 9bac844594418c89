# In shadow mode, the filter only counts what it would do, so a retry still runs again.
  # Once `idempotency shadow` passes, change `shadow` to `enforce` in the next line.
  mode: shadow
