-- One of three members with synchronous replication. The first member starts as the master.
local is_master = os.getenv('PEER') == 'tarantool-1'

box.cfg({
  listen = '0.0.0.0:3301',
  replication = {'tarantool-1:3301', 'tarantool-2:3301', 'tarantool-3:3301'},
  read_only = not is_master,
  wal_mode = 'fsync',
  memtx_memory = 64 * 1024 * 1024,
  replication_connect_quorum = 2,
  replication_connect_timeout = 4,
  replication_synchro_quorum = 2,
  replication_synchro_timeout = 2,  -- shorter than the timeout of a client
})

if is_master then
  box.once('schema', function()
    box.schema.user.grant('guest', 'super')
    box.schema.space.create('set', {is_sync = true}):create_index('primary')
  end)
end
