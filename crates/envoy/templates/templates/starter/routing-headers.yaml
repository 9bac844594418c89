# Your routes choose a cluster by the headers in the next line, so a request with other values gets 422, and not
  # the response of another cluster. Remove a header if its value can differ between a request and its retry.
