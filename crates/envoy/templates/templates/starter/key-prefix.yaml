# The prefix keeps this release's records apart from those of others. Don't change it, or retries run again.
