-- For wrk: reads a participant's transactions from the start, over and over, and counts them in `count`.
local secret, participant, stored, limit
local bookmark, read = "", 0
count = 0
function init(args) secret, participant, stored, limit = args[1], args[2], tonumber(args[3]), args[4] end
function request()
  local body = string.format('{"participant":%s,"after":"%s","limit":%s}', participant, bookmark, limit)
  return wrk.format("POST", nil, { Authorization = "Bearer " .. secret }, body)
end
function response(status, headers, body)
  if status ~= 200 then return end
  local at = body:find('{"order":', 1, true)
  while at do
    count, read, at = count + 1, read + 1, body:find('{"order":', at + 1, true)
  end
  bookmark = body:sub(-200):match('"bookmark":"([^"]*)"')
  if read >= stored then bookmark, read = "", 0 end
end
