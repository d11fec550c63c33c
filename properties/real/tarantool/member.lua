-- One member of Tarantool's swim module. It prints each change of its view.
local socket = require('socket')
local swim = require('swim')

local function identity(peer)
  local address = socket.getaddrinfo(peer, 7946, {family = 'AF_INET'})[1].host
  return {uri = address .. ':7946', uuid = ('00000000-0000-1000-8000-%012d'):format(peer:byte())}
end

local me = identity(os.getenv('PEER'))
-- By default, a dead member is dropped and never pinged again, so the sides of a partition would not meet again.
local node = swim.new({uri = me.uri, uuid = me.uuid, heartbeat_rate = 1, ack_timeout = 0.5, gc_mode = 'off'})

io.stdout:setvbuf('line')
print('my version is 0')
node:on_member_event(function(member, event)
  if member:uri() ~= me.uri then
    print(member:uri() .. ' is ' .. member:status())
  elseif event:is_new_version() then
    print('my version is ' .. tonumber(member:incarnation().version))
  end
end)
for peer in os.getenv('PEERS'):gmatch('[^,]+') do
  if peer ~= os.getenv('PEER') then
    node:add_member(identity(peer))  -- returns an error if the peer has already pinged us
  end
end
require('fiber').sleep(math.huge)
