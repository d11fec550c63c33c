from tests.systems.training.pytorch.running import judge  # noqa: F401  # a fixture
