"""One application for each kind of host. All use clients that exist, and are connected, before any fork."""

from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path
from huey import SqliteHuey

from oah.client import AsyncClient, Client, KeyedSession

client = Client()
client.ready()
async_client = AsyncClient()
queue = SqliteHuey(filename="tasks.db", fsync=False, timeout=120)


def choose_session(number):
    return KeyedSession(f"chat-{number % 50}", "noop")


def echo(number):
    result = client.execute(str(number), session=choose_session(number), check=True)
    return client.run(result)["input"]


async def async_view(request, number):
    result = await async_client.execute(str(number), session=choose_session(number), check=True)
    return HttpResponse((await async_client.run(result))["input"])


echo_later = queue.task()(echo)
urlpatterns = [
    path("sync/<int:number>", lambda request, number: HttpResponse(echo(number))),
    path("async/<int:number>", async_view),
]
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["127.0.0.1"], DEBUG_PROPAGATE_EXCEPTIONS=True)
wsgi = get_wsgi_application()
asgi = get_asgi_application()
