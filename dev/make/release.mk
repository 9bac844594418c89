# The files of a release, and their checks: see docs/dev/release.md.

PARTS ?= advisories dist dist-test install-test systemd-test containers-test compat test-repeats e2e-matrix fuzz native-miri native-asan clients chaos

##@ Release

.PHONY: advisories
advisories: advisory-tools ## check Cargo.lock against RustSec's advisories; ADVISORY_DB=FOLDER takes a clone of them
	@audit=$$(scripts/tool.sh cargo-audit); \
	"$$audit/cargo-audit" audit --deny unsound $(if $(ADVISORY_DB),--db '$(ADVISORY_DB)' --no-fetch)

.PHONY: dist
dist: dist-tools licences build ## pack a release into dist/; RUNBOOKS=https://…
	@commands=$$(scripts/build-commands.sh); native=$$(scripts/build-commands.sh --native); run="$$commands/idempotency-linux-x86_64"; \
	"$$run" module - | cmp - dist/idempotency.wasm; \
	add="$(TARGET_DIR)/release-files"; rm -rf "$$add"; mkdir -p "$$add/man" "$$add/completions"; \
	"$$run" schema > "$$add/idempotency.schema.json"; \
	"$$run" man "$$add/man"; \
	for shell in bash zsh fish; do "$$run" completions $$shell > "$$add/completions/idempotency.$$shell"; done; \
	certifi=$$(scripts/tool.sh certifi); \
	scripts/dist.py pack --wasm dist/idempotency.wasm --out dist --commands "$$commands" --certifi "$$certifi" --native "$$native" --add "$$add" $(if $(RUNBOOKS),--runbooks "$(RUNBOOKS)")

.PHONY: images
images: image-tools build ## build the chart and its two images for this machine into dist/images/
	@commands=$$(MACHINES=$$(uname -m) scripts/build-commands.sh); certifi=$$(scripts/tool.sh certifi); \
	scripts/dist.py images --wasm dist/idempotency.wasm --out dist/images --commands "$$commands" --certifi "$$certifi"

.PHONY: install-test
install-test: install-test-tools setup build ## install the CLI from the last commit with Cargo, and protect a service with it
	@$(CARGO_TEST) --test installed -- from_source::

# Not the target `cli`, which would add a file to the release in dist/.
.PHONY: systemd-test
systemd-test: systemd-test-tools $(if $(COMMAND),,build) ## reboot and restart the shipped units under a real systemd (as root on Debian); COMMAND=FILE ARGS=redis
	@$(if $(COMMAND),,cargo build $(WORKSPACE) --bin idempotency)
	@envoy=$$(scripts/tool.sh envoy); gunicorn=$$(scripts/tool.sh gunicorn); \
	python3 -B tests/systemd/main.py --command '$(or $(COMMAND),$(TARGET_DIR)/debug/idempotency)' --envoy "$$envoy" --gunicorn "$$gunicorn" $(ARGS)

.PHONY: containers-test
containers-test: containers-test-tools ## build the container image, and follow the manual with Docker Compose; DOCKER_HOST=… ARGS=--no-build
	@python3 -B tests/containers/main.py $(ARGS)

.PHONY: dist-test
dist-test: dist-test-tools setup ## check that dist/ is reproducible, and that its archive, wheel, image and CLI work (as root on Debian)
	@[ -f dist/SHA256SUMS ] || { echo 'make: dist/ has no release: make dist' >&2; exit 1; }
	@$(CARGO_TEST) --test installed -- of_release::
	@scripts/test-dist.sh

.PHONY: publish
publish: ## push the images of dist/ to REGISTRY=…, and attach its files to a draft release of TAG=v… on GitHub
	@scripts/require.sh skopeo gh
	@scripts/publish.sh dist "$(TAG)" "$(REGISTRY)"

.PHONY: release-check
release-check: ## build a release and run the long checks; PARTS='fuzz clients'
	@$(MAKE_PARTS) $(PARTS)
