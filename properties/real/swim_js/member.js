// One member of the npm package `swim`. It prints each change of its view as an event.
const dns = require('dns').promises;
const Swim = require('./library');
const Member = require('swim/lib/member');

const STATES = ['Alive', 'Suspect', 'Dead'];
const {PEER, PEERS, META_BYTES = 0, MAX_DATAGRAM_BYTES = 512, SUSPECT_TIMEOUT_MS = 3000, REFUTE_STALE_RUMOURS} = process.env;

function record(kind, fields) {
  console.log(JSON.stringify({kind, ...fields}));
}

// A planted bug: an accusation raises the incarnation number even if it has already been refuted.
if (REFUTE_STALE_RUMOURS) {
  const incarnate = Member.prototype.incarnate;
  Member.prototype.incarnate = function (rumour, isAccusation, ...rest) {
    return incarnate.call(this, rumour, isAccusation, ...rest) || (isAccusation && incarnate.call(this));
  };
}

async function main() {
  const peerAt = {};  // the library knows members by "address:port"
  for (const peer of PEERS.split(',')) {
    peerAt[`${(await dns.lookup(peer, 4)).address}:7946`] = peer;
  }
  const hosts = Object.keys(peerAt);
  const swim = new Swim({
    local: {host: hosts.find(host => peerAt[host] === PEER), meta: 'x'.repeat(META_BYTES)},
    codec: 'json',
    interval: 1000,
    pingTimeout: 300,
    pingReqTimeout: 600,
    suspectTimeout: Number(SUSPECT_TIMEOUT_MS),
    joinTimeout: 2000,
    udp: {maxDgramSize: Number(MAX_DATAGRAM_BYTES)},
  });

  let incarnation = 0;
  record('SwimIncarnationBumped', {to: incarnation});
  swim.on('update', update => {
    if (peerAt[update.host] !== PEER) {
      record('SwimTransition', {peer: peerAt[update.host], to: STATES[update.state]});
    } else if (update.incarnation > incarnation) {
      incarnation = update.incarnation;
      record('SwimIncarnationBumped', {to: incarnation});
    }
  });

  const seeds = hosts.slice(0, 2);
  const retryJoin = error => error && swim.join(seeds, retryJoin);
  swim.bootstrap(seeds, retryJoin);
}

main();
