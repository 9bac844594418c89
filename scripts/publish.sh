#!/usr/bin/env bash
# Pushes the two images of a release to a registry, and attaches its files to a draft release on GitHub.
#
#   scripts/publish.sh FOLDER TAG REGISTRY
#
# FOLDER is what `make dist` has packed. `gh` reads GH_TOKEN and GH_REPO. With REGISTRY_USER, that token is also the registry's password.
set -euo pipefail

fail() { echo "publish: $*" >&2; exit 1; }

if [ -z "${1:-}" ] || [ -z "${2:-}" ] || [ -z "${3:-}" ]; then
    fail 'usage: make publish TAG=vVERSION REGISTRY=HOST/PATH'
fi
# A repository on GitHub may have capitals in its name, and an image may not.
dist=$1 tag=$2 version=${2#v} registry=${3,,}
[ -f "$dist/SHA256SUMS" ] || fail "$dist/ has no release: make dist"
[ -f "$dist/envoy-idempotency-$version.tgz" ] || fail "$tag is not the version of the release in $dist/"
(cd "$dist" && sha256sum --check --strict --quiet SHA256SUMS) || fail "$dist/ has changed since make dist"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/files"
cp "$dist"/idempotency.wasm "$dist"/*.tar.gz "$dist"/*.whl "$dist"/*.tgz "$work/files"
(cd "$work/files" && sha256sum -- *) >"$work/SHA256SUMS"
{ cat "$dist/RELEASE-NOTES.md"; printf '\n### Images\n\nThe value %s of the chart is %s.\n\n' "\`registry\`" "\`$registry\`"; } >"$work/notes.md"
if [ -n "${GITHUB_SERVER_URL:-}" ]; then
    # The notes link to the manual by paths of the checkout.
    sed -i "s|](docs/|]($GITHUB_SERVER_URL/${GH_REPO:?}/blob/$tag/docs/|g" "$work/notes.md"
fi

if [ -n "${REGISTRY_USER:-}" ]; then
    export REGISTRY_AUTH_FILE=$work/auth.json
    skopeo login --username "$REGISTRY_USER" --password-stdin "${registry%%/*}" <<<"${GH_TOKEN:?}"
fi
for pair in image:envoy-idempotency command-image:envoy-idempotency-command; do
    image=$registry/${pair#*:}:$version
    # The packaged chart names both images by their digests.
    skopeo copy --all --preserve-digests --digestfile "$work/digest" "oci:$dist/${pair%:*}:$version" "docker://$image"
    echo "- \`$image@$(<"$work/digest")\`" >>"$work/notes.md"
done

gh release create "$tag" --draft --verify-tag --title "$version" --notes-file "$work/notes.md" "$work"/files/* "$work/SHA256SUMS"
