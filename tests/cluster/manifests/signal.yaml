apiVersion: v1
kind: Pod
metadata:
  name: signal
  labels: { sidecar.istio.io/inject: "false", istio.io/dataplane-mode: none }
spec:
  hostPID: true
  nodeName: ${PROXY_NODE}
  terminationGracePeriodSeconds: 1
  volumes: [ { name: shop, configMap: { name: shop } } ]
  containers:
  - name: signal
    image: ${NODE_IMAGE}
    command: [ node, -e, "setInterval(() => {}, 60000)" ]
    volumeMounts: [ { name: shop, mountPath: /shop } ]
