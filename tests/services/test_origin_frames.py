"""Finding the origin of a statement leaves the variables of the program as they are."""

from weakref import ref

from simharness.processes.guest.origins import current_origin


class Connection:
    pass


def test_an_object_that_a_handler_drops_is_freed_at_once():
    def handler(environ):
        connection = Connection()
        alive = ref(connection)
        port = current_origin().client_port
        del connection
        return port, alive()

    assert handler({"REMOTE_PORT": "7"}) == (7, None)


def test_a_handler_keeps_the_result_of_locals():
    def handler(scope):
        context = locals()
        current_origin()
        return context["scope"]

    assert handler("email") == "email"
