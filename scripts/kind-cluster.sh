#!/usr/bin/env bash
# Prepares the kind cluster `test` for `make cluster-test`: a registry, and the official Envoy Gateway and Istio, with ambient mode.
#
# It is for a machine that is thrown away afterwards, since it changes /etc/hosts. REGISTRY is the registry's host name, and REGISTRY_CA
# the file to write its certificate to.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

ISTIO=1.31.0 ENVOY_GATEWAY=v1.9.0 NODE=test-control-plane
: "${REGISTRY:?}" "${REGISTRY_CA:?}"
# The runner's user is not root, so `make cluster-test` could only name what it lacks.
sudo scripts/require.sh jq openssl skopeo git cc ar python3 pip
scripts/require.sh docker helm kubectl
kubectl() { command kubectl --context kind-test "$@"; }
helm() { command helm --kube-context kind-test "$@"; }

# This machine, the node and the pods all reach the registry at the network's gateway.
address=$(docker network inspect kind | jq -r '.[0].IPAM.Config[].Gateway | select(. and contains("."))')
tls=$(mktemp -d)
openssl req -x509 -newkey rsa:2048 -nodes -subj "/CN=$REGISTRY" -addext "subjectAltName=DNS:$REGISTRY" -keyout "$tls/key" -out "$tls/ca.crt"
cp "$tls/ca.crt" "$REGISTRY_CA"
docker run --detach --name registry --publish "$address:443:5000" --volume "$tls:/tls" \
    --env REGISTRY_HTTP_TLS_CERTIFICATE=/tls/ca.crt --env REGISTRY_HTTP_TLS_KEY=/tls/key registry:2
echo "$address $REGISTRY" | sudo tee -a /etc/hosts | docker exec -i "$NODE" tee -a /etc/hosts
sudo install -D "$tls/ca.crt" "/etc/containers/certs.d/$REGISTRY/ca.crt"
docker cp "$tls/ca.crt" "$NODE:/usr/local/share/ca-certificates/"
docker exec "$NODE" sh -c 'update-ca-certificates && systemctl restart containerd'
kubectl -n kube-system get configmap coredns -o json |
    jq --arg host "$address $REGISTRY" '.data.Corefile |= sub("ready\n"; "ready\n    hosts {\n      \($host)\n      fallthrough\n    }\n")' |
    kubectl replace -f -
kubectl -n kube-system rollout restart deployment coredns

# This chart comes first, because it also has the resources of the Gateway API.
helm install eg oci://docker.io/envoyproxy/gateway-helm --version "$ENVOY_GATEWAY" -n envoy-gateway-system --create-namespace --wait \
    --set config.envoyGateway.extensionApis.enableLua=true,config.envoyGateway.extensionApis.enableEnvoyPatchPolicy=true
kubectl apply -f tests/cluster/manifests/gateway-class.yaml

istio=(--repo https://blob.istio.io/istio-release/charts --version "$ISTIO" -n istio-system --create-namespace --wait)
helm install base base "${istio[@]}"
# With the charts' own requests, the pods don't fit on a runner with two cores.
little_cpu=resources.requests.cpu=10m
# Without CLOUD_PLATFORM, each proxy asks the clouds' metadata servers.
helm install istiod istiod "${istio[@]}" --set profile=ambient --set meshConfig.defaultConfig.proxyMetadata.CLOUD_PLATFORM=none \
    --set "$little_cpu,global.proxy.$little_cpu,global.waypoint.$little_cpu" \
    --set "meshConfig.defaultConfig.proxyMetadata.WASM_INSECURE_REGISTRIES=$REGISTRY" \
    --set-json 'meshConfig.extensionProviders=[{"name": "idempotency-test",
        "zipkin": {"service": "client.idempotency-test-gateway.svc.cluster.local", "port": 9090}}]'
helm install istio-cni cni "${istio[@]}" --set profile=ambient --set "$little_cpu"
helm install ztunnel ztunnel "${istio[@]}" --set "$little_cpu"
