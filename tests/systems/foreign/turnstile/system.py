import simharness as sim

SYSTEM = sim.extension.Plugin(
    kinds={"turnstile": "turnstile.host:KIND"},
    assertions={"within_capacity": "turnstile.assertions:WithinCapacity"},
    properties={"never_overfull": "turnstile.properties:NeverOverfull"},
    targets={"queues": "turnstile.target:Queues"},
    bugs="turnstile.properties:BUGS",
    options={
        "bug": sim.extension.Option({"turnstile": "bugs"}, choices=("off_by_one",), is_list=True),
        "crowd": sim.extension.Option({"turnstile": "crowd"}, choices=("small", "large")),
    },
    commands={"turnstile": sim.extension.Subcommand("turnstile.command", "print the capacity of a room")},
)
