from django.db import models


class Letter(models.Model):
    is_sent = models.BooleanField(default=False)
