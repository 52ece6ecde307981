-- Every request to one node's store. Redis runs a script as one step, and logs its writes as one transaction.
local meta, values, keys, access, lease = unpack(KEYS)
local verb, token, confirmed, strict = ARGV[1], ARGV[2], tonumber(ARGV[3]), ARGV[4] == '1'
local call = redis.call
local PAGE_BYTES = 4194304

local function sizes()
  return call('HLEN', values) .. ' ' .. call('ZCARD', keys) .. ' ' .. call('STRLEN', access)
end

local head = call('HMGET', meta, 'owner', 'commit', 'sizes')
local commit = tonumber(head[2] or 0)
local damage = sizes() ~= (head[3] or '0 0 0') and 'another program has deleted or changed its keys'
if verb == 'open' then
  return {call('HGETALL', meta), call('GET', lease), damage}
elseif commit < confirmed then
  return {err = 'BEHIND Redis ends with commit ' .. commit .. ' and had confirmed commit ' .. confirmed}
elseif (head[1] or '') ~= token then
  return {err = 'FENCED the store has another owner'}
elseif damage and strict then
  return {err = 'DAMAGED ' .. damage}
end

-- Returns the values of the first names, as many as fit a page.
local function page(names, first)
  local found, bytes = {}, 0
  for i = first, #names do
    local value = call('HGET', values, names[i])
    found[#found + 1] = value
    bytes = bytes + (value and #value or 0)
    if PAGE_BYTES <= bytes then break end
  end
  return found
end

if verb == 'get' then
  return page(ARGV, 5)
elseif verb == 'scan' then
  local names = call('ZRANGEBYLEX', keys, ARGV[5], ARGV[6], 'LIMIT', 0, ARGV[7])
  return {names, page(names, 1)}
elseif verb == 'access' then
  return call('GET', access) or ''
elseif verb == 'commit' and tonumber(ARGV[7]) <= commit then
  return {err = 'FENCED a later commit has overtaken this one'}
end

-- A script that begins with a deletion may write to a full Redis. Clients could not empty their queues otherwise.
call('DEL', lease)
call('SET', lease, ARGV[5], 'PX', ARGV[6])
if verb == 'heartbeat' then
  return call('HSET', meta, 'alive', ARGV[7])
end

for i = 8, #ARGV do
  local chunk, at, kind, name, value = ARGV[i], 1
  while at <= #chunk do
    kind, name, value, at = struct.unpack('>c1I4c0I4c0', chunk, at)
    if kind == 'p' then
      if call('HSET', values, name, value) == 1 then call('ZADD', keys, '0', name) end
    elseif kind == 'd' then
      if call('HDEL', values, name) == 1 then call('ZREM', keys, name) end
    elseif kind == 'm' then
      call('HSET', meta, name, value)
    elseif kind == 'a' then
      if name == '0' then call('SET', access, value) else call('SETRANGE', access, name, value) end
    elseif kind == 'c' then
      call('DEL', values, keys, access)
    elseif kind == 's' and call('HLEN', values) > 0 then
      call('RENAME', values, KEYS[6])
      call('DEL', keys)
    end
  end
end
return call('HSET', meta, 'commit', ARGV[7], 'sizes', sizes())
