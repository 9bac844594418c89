# Sends intents, all at once, with the curl code of examples/clients, and prints a line about each.
cd "$(dirname "$0")" || exit
# shellcheck source=/dev/null
. ./intent.sh

tell() { # URL KEY BODY ACCOUNT PATIENCE_MS TIMEOUT_MS RESENT
  local folder response why
  folder=$(mktemp -d -p .) && printf '%s' "$3" >"$folder/body"
  local headers=(--header 'content-type: text/plain')
  [ -z "$4" ] || headers+=(--header "x-account-id: $4")
  if response=$(PATIENCE=$((($5 + 999) / 1000)) TIMEOUT=$(($6 / 1000)).$(printf %03d $(($6 % 1000))) RESENT=$7 \
    send "$1" "$2" "$folder/body" "${headers[@]}" 2>"$folder/why"); then
    local replayed=false
    grep -qi '^idempotent-replayed: true' <<<"$response" && replayed=true
    printf 'answer\t%s\t%s\t%s\n' "$(head -n 1 <<<"$response" | cut -d ' ' -f 2)" $replayed "$(sed '1,/^\r$/d' <<<"$response")"
  else
    why=$(<"$folder/why") && printf '%s\t%s\n' "${why%%: *}" "${why#*: }"
  fi
}

outcomes=$(mktemp -d -p .)
for ((nth = 1000; $# > 0; nth++)); do
  tell "${@:1:7}" >"$outcomes/$nth" &
  shift 7
done
wait
cat "$outcomes"/*
