"""An executable specification of SWIM that runs in lockstep beside a real node.

The model sees each input of the node and the outputs that it caused (`steps.py`), and checks them
against named rules. A rule says what is allowed instead of predicting the node's choices, so most
correct changes to the node need no change here. Start reading at `lockstep.py`.
"""
