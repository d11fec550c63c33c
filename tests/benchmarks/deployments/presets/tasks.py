import celery

app = celery.Celery(broker="amqp://broker")
app.conf.update(task_acks_late=True, broker_heartbeat=10, worker_enable_remote_control=False)
app.conf.task_reject_on_worker_lost = True  # else Celery acknowledges the task of a killed pool process
app.conf.broker_transport_options = {"confirm_publish": True, "read_timeout": 5, "write_timeout": 5}


@app.task
def work(number):
    print(f"done {number}")
