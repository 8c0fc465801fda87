-- For wrk, after either of the other scripts: prints the count, the seconds, the median in ms, and the errors.
local threads = {}
function setup(thread) table.insert(threads, thread) end
function done(summary, latency)
  local count = threads[1]:get("count") or summary.requests - summary.errors.status
  print(count, summary.duration / 1e6, latency:percentile(50) / 1e3, summary.errors.status)
end
