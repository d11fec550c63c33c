from django.http import JsonResponse
from django.urls import path

from mailing.models import Letter
from mailing.tasks import send


def post(request, number):
    Letter.objects.get_or_create(id=number)
    send.delay(number)
    return JsonResponse({})


def sent(request):
    return JsonResponse(sorted(Letter.objects.filter(is_sent=True).values_list("id", flat=True)), safe=False)


urlpatterns = [path("letters/<int:number>", post), path("sent", sent)]
