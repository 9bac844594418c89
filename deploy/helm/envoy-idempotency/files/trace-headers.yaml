[traceparent, tracestate, x-b3-traceid, x-b3-spanid, x-b3-parentspanid, x-b3-sampled]
