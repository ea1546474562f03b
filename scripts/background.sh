# shellcheck shell=bash
# Runs one job at the lowest priority, so that it uses only the time in which tests wait. Scripts source this file.

at_lowest_priority() {
    # Unlike $BASHPID, this also works in the Bash of macOS.
    renice -n 19 -p "$(exec sh -c 'echo $PPID')" > /dev/null
    "$@"
}

# start_background LOG COMMAND…: starts the job, with its output in the file LOG.
start_background() {
    background_log=$1
    shift
    # With job control, the job gets a process group of its own, which can be stopped as a whole.
    set -m
    at_lowest_priority "$@" < /dev/null > "$background_log" 2>&1 &
    background_job=$!
    set +m
}

# Waits for the job, prints its output and returns its status.
finish_background() {
    local status=0
    wait "$background_job" || status=$?
    background_job=
    cat "$background_log"
    return "$status"
}

# Stops the job if it is still running. Call this on exit.
stop_background() {
    [[ -z ${background_job:-} ]] || kill -- "-$background_job" 2> /dev/null || true
}
