# Stored until a request has completed, so that you can tell which one has failed.
labels: [{{ self.names().join(", ") }}]
