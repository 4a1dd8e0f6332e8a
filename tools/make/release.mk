# The checks and the packages of a release. `make help-release` lists them.

##@ Check

.PHONY: release-check
release-check: ## CI, and then full seeds, ignored tests, the storm, features, packages, docs, installs, platforms, semver, real products, the soak and the regressions; hours
	.ci/run
	$(CARGO) test
	$(MAKE) --keep-going test test-full test-ignored storm check msrv quickstart readme installs platforms semver products soak
	$(MAKE) regressions

.PHONY: readme
readme: ## the install lines of all docs and the README's program, as written
	$(MAKE) -s packages DEBIAN_PACKAGES=etcd-client
	.ci/readme

.PHONY: installs
installs: package ## install the command from its package and from a git URL of the last commit, and use it
	.ci/installs

# Leaves out the feature `redb`. Uses rustup's toolchain if it is installed, or else conda-forge's through micromamba.
.PHONY: msrv
msrv: ## check kvwatch, its core and kvwatch-log with their oldest Rust and dependencies
	.ci/msrv

.PHONY: platforms
platforms: ## check the types for each shipped target, and run the README's jobs under Wine and qemu (P=types, wine or arm for a part); installs them
	tests/platforms/run $(P)

.PHONY: deny
deny: ## licences and advisories of the dependencies that we ship; installs cargo-deny if it is missing
	.ci/deny

##@ Package

DIST_PROGRAMS = target/dist-tools/bin/python tools/packaging/programs.py $(DIST_PROFILE:%=--profile %)

.PHONY: dist
dist: ## wheels, npm packages, archives and crates, in dist/ (DIST_PROFILE=dev for a trial); installs maturin and Zig from PyPI
	test -x target/dist-tools/bin/pip || python3 -m venv target/dist-tools
	target/dist-tools/bin/pip install -q -r tools/packaging/requirements.txt
	rm -rf dist && mkdir dist
	tools/packaging/npm/pack dist
	$(CARGO) package -q --locked --no-verify --allow-dirty --target-dir target $(PUBLISHED:%=--package %)
	cp $(PUBLISHED:%=target/package/%-$(shell tools/packaging/version).crate) dist
	$(DIST_PROGRAMS)
	test "$$(uname)" != Linux || tools/packaging/with-musl $(DIST_PROGRAMS) --musl
	cd dist && shasum -a 256 kvwatch* > SHA256SUMS

.PHONY: dist-test
dist-test: ## use the files of `make dist` without Rust: with pip, npx, chroot, etcdctl, Vite and Chromium (T=wheel for some); Linux only
	@test -f dist/SHA256SUMS || { echo "there are no packages: run make dist"; exit 1; }
	@$(MAKE) -s packages DEBIAN_PACKAGES='binutils chromium chromium-driver curl etcd-client python3-venv'
	@$(MAKE) -s pytest
	PYTHONPATH=tests/command target/pytest/bin/pytest -c tests/command/pytest.ini --rootdir . -n 0 tools/packaging $(T:%=-k %)

.PHONY: workflows
workflows: | target/actionlint ## check the GitHub workflows; installs actionlint and ShellCheck with micromamba
	PATH="$(CURDIR)/target/actionlint/bin:$$PATH" actionlint

target/actionlint:
	micromamba create -y -p "$(CURDIR)/$@" -c conda-forge actionlint shellcheck

##@ Compare with earlier releases

.PHONY: released
released: packages ## open the stored data of each release with the crates and the command of today
	$(TEST) --test formats --test cli --no-fail-fast

SEMVER_CHECKS := 0.51.0

# Its own optimizations would take longer than they save. All crates share a directory, in which both versions of
# a crate write the same file, so each run rebuilds ours.
.PHONY: semver
semver: ## compare the public API with that of the last release; installs cargo-semver-checks
	@command -v cargo-semver-checks >/dev/null \
	  || CARGO_PROFILE_RELEASE_OPT_LEVEL=1 CARGO_PROFILE_RELEASE_LTO=off CARGO_PROFILE_RELEASE_CODEGEN_UNITS=16 \
	    $(CARGO) install --locked cargo-semver-checks@$(SEMVER_CHECKS)
	rm -rf target/semver/debug/.fingerprint/kvwatch*
	CARGO_TARGET_DIR=$(CURDIR)/target/semver $(CARGO) semver-checks $(LIBRARIES:%=--package %) \
	  --all-features --release-type minor --baseline-rev $(RELEASED)
