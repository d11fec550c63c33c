// Load swim without its native dependencies. Only `checksum()` and the msgpack codec use them.
for (const name of ['farmhash', 'msgpack']) {
  require.cache[require.resolve(name)] = {exports: {}, loaded: true};
}
module.exports = require('swim');
