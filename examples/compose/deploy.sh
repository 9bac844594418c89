#!/bin/bash
# Builds and deploys a service while its payments are paused. If the new image doesn't become healthy, it puts the
# previous image back before the pause ends, and fails. Run it beside your Compose file: see docs/deploy/compose.md.
#
#   ./deploy.sh SERVICE [CLUSTER]
set -euo pipefail

export service=${1:?usage: deploy.sh SERVICE [CLUSTER]}
cluster=${2:-$service}
# How long a new container has to become healthy.
export start_seconds=${START_SECONDS:-20}

replace_container() {
    docker compose up --detach --no-deps --no-build --wait --wait-timeout "$start_seconds" "$service"
}

replace_or_roll_back() {
    replace_container && return

    echo "deploy.sh: the new image of $service isn't healthy, so the previous image is put back" >&2
    docker tag "$previous" "$image" && replace_container
    return 1
}

container=$(docker compose ps --all --quiet "$service" | sed -n 1p)
image=$(docker inspect --format '{{.Config.Image}}' "${container:?no container of $service exists}")
# Docker may remove an image that has lost its last name to a new build.
previous=$image-previous
docker tag "$(docker inspect --format '{{.Image}}' "$container")" "$previous"

docker compose build "$service"

export image previous
export -f replace_container replace_or_roll_back
restart-service --admin unix:./envoy/admin.sock --cluster "$cluster" --payments-only --timeout $((130 + 2 * start_seconds)) -- \
    bash -c replace_or_roll_back
