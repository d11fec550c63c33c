"""Run two real members on localhost, and stop one. No simulator is involved."""

import subprocess
from pathlib import Path

SCRIPT = """
const Swim = require('./library');
const hosts = ['127.0.0.1:27946', '127.0.0.1:27947'];
const options = {codec: 'json', interval: 500, pingTimeout: 100, pingReqTimeout: 300, suspectTimeout: %d};
const [survivor, victim] = hosts.map(host => new Swim({local: {host}, ...options}));
victim.bootstrap([], () => survivor.bootstrap(hosts, () => victim.leave()));

let state = 'unknown';
survivor.on('update', update => { state = ['alive', 'suspect', 'faulty'][update.state]; });
setTimeout(() => { console.log(state); process.exit(); }, 15000);
"""


def state_after_15_seconds(suspect_timeout_ms):
    command = ["node", "--no-deprecation", "--eval", SCRIPT % suspect_timeout_ms]
    state = subprocess.check_output(command, cwd=Path(__file__).parents[2], text=True).strip()
    print(f"suspectTimeout {suspect_timeout_ms}: the stopped member is {state}")
    return state


assert state_after_15_seconds(300) == "faulty"  # the control
assert state_after_15_seconds(1500) == "suspect"
