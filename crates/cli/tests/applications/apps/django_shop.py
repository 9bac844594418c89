"""A Django project in one file, with the admin site. Its arguments are its port and its database."""

import asyncio
import sys
from collections.abc import AsyncIterator, Callable
from typing import Any

import uvicorn
from django.conf import settings
from django.contrib import admin
from django.contrib.auth import get_user_model
from django.core.asgi import get_asgi_application
from django.core.management import call_command
from django.http import HttpRequest, JsonResponse, StreamingHttpResponse
from django.urls import path
from django.views.decorators.csrf import csrf_exempt

settings.configure(
    SECRET_KEY="only for tests",
    ALLOWED_HOSTS=["127.0.0.1"],
    ROOT_URLCONF=__name__,
    STATIC_URL="/static/",
    SECURE_PROXY_SSL_HEADER=("HTTP_X_FORWARDED_PROTO", "https"),
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[2]}},
    # The default takes a second of CPU time for each password.
    PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],
    INSTALLED_APPS=[f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes", "sessions", "messages")],
    MIDDLEWARE=[
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.middleware.common.CommonMiddleware",
        "django.middleware.csrf.CsrfViewMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "django.contrib.messages.middleware.MessageMiddleware",
    ],
    TEMPLATES=[
        {
            "BACKEND": "django.template.backends.django.DjangoTemplates",
            "APP_DIRS": True,
            "OPTIONS": {
                "context_processors": [
                    "django.template.context_processors.request",
                    "django.contrib.auth.context_processors.auth",
                    "django.contrib.messages.context_processors.messages",
                ]
            },
        }
    ],
)
site = get_asgi_application()
runs = {"payments": 0, "uploads": 0}
ticks: asyncio.Queue[None] = asyncio.Queue()


def checkout(request: HttpRequest) -> JsonResponse:
    """The payment of a browser, with a session and a CSRF token."""
    runs["payments"] += 1
    return JsonResponse({"payment": runs["payments"], "user": request.user.get_username()}, status=201)


@csrf_exempt
async def pay(request: HttpRequest) -> JsonResponse:
    runs["payments"] += 1
    if "held" in request.GET:
        await ticks.get()
    return JsonResponse({"payment": runs["payments"], "authorization": request.headers.get("authorization")}, status=201)


@csrf_exempt
def upload(request: HttpRequest) -> JsonResponse:
    runs["uploads"] += 1
    return JsonResponse({"title": request.POST["title"], "size": request.FILES["file"].size}, status=201)


async def events(_: HttpRequest) -> StreamingHttpResponse:
    async def stream() -> AsyncIterator[str]:
        for number in range(3):
            yield f"data: {number}\n\n"
            await ticks.get()

    return StreamingHttpResponse(stream(), content_type="text/event-stream")


async def tick(_: HttpRequest) -> JsonResponse:
    ticks.put_nowait(None)
    return JsonResponse({})


def seen(request: HttpRequest) -> JsonResponse:
    return JsonResponse({"scheme": request.scheme, "headers": {name.lower(): value for name, value in request.headers.items()}})


urlpatterns = [
    path("admin/", admin.site.urls),
    path("api/checkout", checkout),
    path("api/payments", pay),
    path("api/uploads", upload),
    path("events", events),
    path("tick", tick),
    path("seen", seen),
    path("runs", lambda _: JsonResponse(runs)),
]


async def application(scope: dict[str, Any], receive: Callable[..., Any], send: Callable[..., Any]) -> None:
    """Django leaves WebSockets to another ASGI application."""
    if scope["type"] != "websocket":
        await site(scope, receive, send)
        return
    await receive()
    await send({"type": "websocket.accept"})
    while (message := await receive())["type"] == "websocket.receive":
        await send({"type": "websocket.send", "text": message["text"]})


call_command("migrate", verbosity=0)
for user in ("alice", "bob"):
    get_user_model().objects.create_superuser(user, password="correct horse")
uvicorn.run(application, host="127.0.0.1", port=int(sys.argv[1]), lifespan="off", proxy_headers=False)
