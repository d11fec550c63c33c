"""The network: links, relays and their faults (§5, §5A). The main class is `link_network.LinkNetwork`."""
