name: Bug
description: The filter or the command does something else than the documentation says.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: |
        If a request ran more often than `docs/reference/guarantees.md` allows, a caller got another's response, or Envoy crashed,
        report it privately as `SECURITY.md` says. Remove keys, credentials and personal data from all that you paste.
  - type: textarea
    id: behaviour
    attributes:
      label: What happened, and what did you expect?
      description: The requests, their responses, and how often your service ran.
    validations:
      required: true
  - type: input
    id: versions
    attributes:
      label: Versions
      description: Of the filter (`idempotency --version`), of Envoy, Istio or Envoy Gateway, and of Redis. Wasm or the native module?
    validations:
      required: true
  - type: textarea
    id: configuration
    attributes:
      label: Configuration
      description: The filter's settings or the command line, and what `idempotency validate` says about your files.
      render: yaml
  - type: textarea
    id: log
    attributes:
      label: Log
      description: The filter's lines in Envoy's log, or the output of the command.
      render: text
