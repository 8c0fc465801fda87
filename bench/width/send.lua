-- For wrk: sends transactions, each with an idempotency key of its own.
local head, tail, number = nil, nil, 0
function init(args)
  local headers = { Authorization = "Bearer " .. args[1], ["Ordain-Retry-Token"] = args[2] }
  headers["Idempotency-Key"] = args[3] .. "-NUMBER"
  head, tail = wrk.format("POST", nil, headers, string.rep("x", tonumber(args[4]))):match("^(.*)NUMBER(.*)$")
end
function request()
  number = number + 1
  return head .. number .. tail
end
