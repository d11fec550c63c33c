"""The assertion evaluator (§10): the protocol of checkers and the generic assertions, for bundles and running simulations."""
