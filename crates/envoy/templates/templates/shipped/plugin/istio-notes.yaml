# `hosts` must have every host of the VirtualService: requests for another one run unprotected.
# on_abandoned: Istio kills a stopping pod after 5 s. The retry of a request that it cut off gets 424, and doesn't run again.
