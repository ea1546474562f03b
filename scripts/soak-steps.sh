# shellcheck shell=bash
# Runs the steps of a soak, and records those that pass. `scripts/soak` and `soak-platforms` source this file.

# The file that lists the steps that passed on this commit. Empty if the run cannot be resumed.
progress=
soak_threads=1
soak_profile=soak

# Prints the current commit. Fails if the files differ from it.
clean_commit() {
    [[ -z $(git status --porcelain) ]] && git rev-parse HEAD
}

keep_progress() {
    if [[ -z ${ANNULUS_SEED:-} ]] && commit=$(clean_commit); then
        mkdir -p target/soak
        progress=target/soak/passed-$commit
        touch "$progress"
    else
        echo "This run cannot be resumed, because files have uncommitted changes or ANNULUS_SEED is set"
    fi
}

forget_progress() {
    [[ -z $progress ]] || rm "$progress"
}

# step NAME COMMAND…: runs the command unless it has already passed, and prints the result.
step() {
    local name=$1
    local started=$SECONDS
    if [[ -n $progress ]] && grep -qxF -e "$name" "$progress"; then
        echo "$name: passed earlier on this commit"
        return
    fi
    if ! "${@:2}"; then
        echo "$name: FAILED after $((SECONDS - started)) s"
        return 1
    fi
    echo "$name: passed after $((SECONDS - started)) s"
    # After an edit during the run, the step may have tested other code.
    if [[ -n $progress && $(clean_commit) == "$commit" ]]; then
        echo "$name" >> "$progress"
    fi
}

# soak_test CARGO_ARGUMENTS… -- [FLAGS…] FILTERS…: runs the selected tests. Fails if any filter selects none.
soak_test() {
    local command=(cargo test --locked --profile "$soak_profile" --quiet)
    while [[ $1 != -- ]]; do
        command+=("$1")
        shift
    done
    while [[ $1 == --* ]]; do
        command+=("$1")
        shift
    done

    local log=target/soak/output-$$
    local status=0
    local filter
    mkdir -p target/soak
    for filter in "$@"; do
        if ! "${command[@]}" "$filter" --nocapture --test-threads="$soak_threads" | tee "$log"; then
            status=1
        elif ! grep -qa '^test result: ok\. [1-9]' "$log"; then
            echo "no test ran for: ${command[*]} $filter" >&2
            status=1
        fi
    done
    rm "$log"
    return "$status"
}
