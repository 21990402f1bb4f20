#!/usr/bin/env bash
# A small ACP agent. The prompt is a number of seconds. Each second it sends a line of text that starts with the current
# time, and every five seconds it ends one tool call and starts another. It starts no processes.
respond() { printf '{"jsonrpc":"2.0","id":%s,"result":%s}\n' "$id" "$1"; }
update() { printf '{"jsonrpc":"2.0","method":"session/update","params":{"sessionId":"s","update":{%s}}}\n' "$1"; }

work() {
  local second tool=""
  for ((second = 0; second < $1; second++)); do
    if ((second % 5 == 0)); then
      tool='"toolCallId":"'$id-$second'"'
      update '"sessionUpdate":"tool_call",'"$tool"',"title":"make test","kind":"execute","status":"in_progress"'
    fi
    update '"sessionUpdate":"agent_message_chunk","content":{"type":"text","text":"'"$EPOCHREALTIME"' The tests cover this change, so the next step is to run them again.\n"}'
    # The only message that can arrive during a turn is a cancellation.
    if read -r -t 1; then
      respond '{"stopReason":"cancelled"}'
      return
    fi
    if ((second % 5 == 4 || second == $1 - 1)); then
      update '"sessionUpdate":"tool_call_update",'"$tool"',"status":"completed"'
    fi
  done
  respond '{"stopReason":"end_turn"}'
}

while read -r line; do
  [[ $line =~ \"id\":\ ?([0-9]+) ]] || continue
  id=${BASH_REMATCH[1]}
  case $line in
    *'"initialize"'*) respond '{"protocolVersion":1,"agentCapabilities":{"loadSession":true}}' ;;
    *'"session/prompt"'*) [[ $line =~ \"text\":\ ?\"[^0-9\"]*([0-9]+) ]] && work "${BASH_REMATCH[1]}" ;;
    *) respond '{"sessionId":"s"}' ;;
  esac
done
