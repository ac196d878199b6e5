#!/bin/sh
# Registers a container image as a task, runs it ten times, and prints the result. Fails if any run fails.
#
#     ZG_URL=http://127.0.0.1:7700 ZG_TOKEN=... actors/sample_submit.sh [REPOSITORY]
#
# Create a token with `zg token add write`.
set -eu

: "${ZG_URL:?must be the address of a gateway, such as http://127.0.0.1:7700}"
: "${ZG_TOKEN:?must be an access token: create one with zg token add write}"
repository=${1:-hello-world}

# Sends a request to the gateway. The token is passed on standard input, because other users can see arguments.
request() {
    path=$1
    shift
    printf 'header = "Authorization: Bearer %s"\n' "$ZG_TOKEN" |
        curl --silent --show-error --config - "$@" "$ZG_URL$path"
}

# Gets a path. Retries while the cluster elects a leader.
get() {
    request "$1" --fail --retry 5
}

# Prints a field of the JSON object on standard input: a number or a word.
field() {
    sed -n "s/.*\"$1\":\"\{0,1\}\([A-Za-z0-9]*\).*/\1/p"
}

fail() {
    printf '%s\n' "$1" >&2
    exit 1
}

# For an image that is registered already, the gateway returns the existing task.
answer=$(request /task/ --data "{\"repository\":\"$repository\"}")
task=$(printf '%s\n' "$answer" | field task_id)
[ -n "$task" ] || fail "$answer"

while :; do
    answer=$(get "/task/$task/")
    case $(printf '%s\n' "$answer" | field status) in
        READY) break ;;
        SUBMITTED | IMPORTING) sleep 1 ;;
        *) fail "$answer" ;;
    esac
done

answer=$(request "/task/$task/" --data '{"operation":"RUN","times":10}')
result=$(printf '%s\n' "$answer" | field result_id)
[ -n "$result" ] || fail "$answer"

while :; do
    answer=$(get "/result/$result/")
    status=$(printf '%s\n' "$answer" | field status)
    case $status in
        QUEUED | RUNNING) sleep 1 ;;
        *) break ;;
    esac
done
printf '%s\n' "$answer"
[ "$status" = COMPLETE ]
