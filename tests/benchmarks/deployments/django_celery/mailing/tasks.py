from celery import Celery

app = Celery("mailing", broker="redis://redis", task_acks_late=True)


@app.task(autoretry_for=(Exception,), default_retry_delay=1, max_retries=30)
def send(number):
    from mailing.models import Letter

    Letter.objects.filter(id=number).update(is_sent=True)
