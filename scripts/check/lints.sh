# shellcheck shell=bash
# The steps of ./check that read the sources and run no test.

# Prints the files that git tracks or would add.
sources() {
    local file
    git ls-files --cached --others --exclude-standard | while IFS= read -r file; do
        [[ ! -f $file ]] || printf '%s\n' "$file"
    done
}

step_format() {
    cargo fmt --all --check
}

step_scripts() {
    local scripts
    needs shellcheck
    mapfile -t scripts < <(sources | grep -v '^scripts/check/' | xargs -d '\n' awk 'FILENAME ~ /\.sh$/ || /^#!.*[\/ ](ba)?sh$/ { print FILENAME } { nextfile }')
    # The parts of ./check share variables, so they are checked through it.
    shellcheck --external-sources --check-sourced "${scripts[@]}"
}

step_python() {
    local code=0
    scripts/lint-python.sh || code=$?
    [[ $code -eq 3 ]] || return "$code"
    skip python "ruff, mypy or the package's dependencies could not be installed"
}

# The end-to-end tests check the types of the TypeScript sources, which they generate.
step_typescript() {
    needs typescript
    cd scripts/clients/typescript || return
    "$MESHKIT_CACHE/clients/typescript/node_modules/.bin/biome" check --error-on-warnings \
        . "$ROOT"/samples/recipes/*.js "$ROOT"/agent/tests/recipe_clients
}

# Format, lints and types of the web console. Fails if console/dist, which nodes embed, differs from a fresh build.
step_console() {
    needs console
    scripts/console.sh check
}

step_workflows() {
    needs shellcheck actionlint
    actionlint .github/workflows/*.yml
}

# Checks the links between documents, and builds their site. Tests check that codes, metrics and examples are documented.
step_docs() {
    needs sdk
    scripts/python.sh -B -m doctest scripts/manual.py
    scripts/python.sh scripts/manual.py --check
    needs mdbook
    scripts/python.sh scripts/manual.py
}

step_alerts() {
    needs promtool
    promtool check rules deploy/prometheus/rules/*.yml
    promtool test rules deploy/prometheus/tests/*.yml
}

# Enforces the licences, bans and sources of deny.toml.
step_dependencies() {
    needs cargo-deny
    cargo deny --locked check bans licenses sources
}

step_advisories() {
    local code=0
    needs cargo-deny
    timeout 120 cargo deny --locked check advisories >"$log/advisories" 2>&1 || code=$?
    if [[ $code -eq 124 ]] || grep -q 'failed to fetch advisory database' "$log/advisories"; then
        skip advisories "their database could not be fetched"
    else
        cat "$log/advisories"
        return "$code"
    fi
}

# With `-D warnings`, one crate's warning would hide those of its dependants, and rustdoc could not reuse the results.
step_lint() {
    RUSTC_WRAPPER=$ROOT/scripts/rustc-wrapper.sh on_huge_pages cargo clippy --locked --workspace --all-targets --color never 2>&1 |
        tee "$log/lint"
    ! grep -A 8 '^warning' "$log/lint" >>"$log/warnings"
}

# The two clippy variables make cargo reuse the crates that the step lint has checked.
step_rustdoc() {
    RUSTC_WORKSPACE_WRAPPER=$(rustc --print sysroot)/bin/clippy-driver CLIPPY_ARGS='' RUSTDOCFLAGS='-D warnings' \
        on_huge_pages cargo doc --locked --workspace --no-deps --lib --keep-going
}
