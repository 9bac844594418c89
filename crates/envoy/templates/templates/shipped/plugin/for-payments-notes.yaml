# execution: a request runs to its end even if its client gives up, so that the retry gets the response.
# on_abandoned: a request that was running at a crash doesn't run again, if the store still has its record.
