# This name keeps your records apart from those of other applications in the store. All your hosts need the same name.
  # Don't change it, or retries of earlier requests run again.
  namespace: {{ Scalar::quoted(namespace) }}
