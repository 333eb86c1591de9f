# shellcheck shell=bash
# Finds the steps that a change can affect, and the checksum of a step's inputs. inputs.txt lists those inputs.

# with_working_files GIT_ARGUMENT...: runs git on a private index that has the working files, new ones included.
with_working_files() {
    local index=$log/index
    if [[ ! -f $index ]]; then
        cp -p "$(git rev-parse --git-path index)" "$index"
        GIT_INDEX_FILE=$index git add --all
    fi
    GIT_INDEX_FILE=$index git -c core.quotePath=false "$@"
}

# with_steps [AWK_OPTION...]: reads lines that end with a path. Prints "STEP<tab>LINE" for each step that the path can affect.
with_steps() { awk "$@" -f scripts/check/inputs.awk scripts/check/inputs.txt -; }

# Prints the branch from which the work began: the upstream branch, or else the main branch.
default_base() {
    local name
    for name in '@{upstream}' origin/HEAD main; do
        git rev-parse --verify --quiet --abbrev-ref "$name" 2>/dev/null && return
    done
    echo HEAD
}

# affected_since NAME: prints the steps that the commits and the uncommitted changes since a commit or branch can affect.
# Commits that only the other branch has do not count.
affected_since() {
    local base
    if ! base=$(git merge-base --end-of-options "$1" HEAD 2>/dev/null); then
        echo "check: cannot find the work since '$1': name a commit or a branch that shares history with HEAD." \
            "A shallow clone needs git fetch --unshallow." >&2
        return 2
    fi

    with_working_files diff-index --cached --no-renames --name-only "$base" -- >"$log/changed"
    echo "check: files that have changed since $1 (${base:0:8}): $(wc -l <"$log/changed")" >&2
    with_steps -v names_unlisted=yes <"$log/changed" | cut -f 1 | sort -u
}

# Notes the content of each step's inputs, so that a later edit does not change their checksums.
note_inputs() { with_working_files ls-files --stage | with_steps >"$log/inputs"; }

# inputs_checksum STEP: prints a checksum of the names, modes and contents of the step's inputs.
inputs_checksum() { grep "^$1"$'\t' "$log/inputs" | sha256sum | cut -c 1-16; }
