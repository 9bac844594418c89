# The path of a call is /PACKAGE.SERVICE/METHOD. Leave out the methods that take a stream: the filter refuses them.
# trust_route_retries is true because the retry_policy below is safe. Change them together.
