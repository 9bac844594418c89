# The filter only counts what it would do. Once `idempotency shadow` passes, change the word to enforce.
  mode: shadow
