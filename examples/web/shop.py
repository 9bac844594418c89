"""The Django shop of docs/guides/web-application.md, on port 8000. Each POST to /orders/ places an order.

Log in as alice or bob, with the password `secret`. GET /count tells how many orders were placed since the start.
Users and sessions are in shop.db in the current folder.
"""

import uuid

import django
from django.conf import settings
from django.contrib import auth
from django.core.management import call_command
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.shortcuts import redirect
from django.template import Engine, RequestContext
from django.urls import path

LOGIN = """<!doctype html>
<title>Log in</title>
<form method="post" action="/login/">
  {% csrf_token %}
  <label>User <input name="username"></label>
  <label>Password <input name="password" type="password"></label>
  <button>Log in</button>
</form>
"""

SHOP = """<!doctype html>
<title>Shop</title>
<form method="post" action="/orders/">
  {% csrf_token %}
  <input type="hidden" name="idempotency_key" value="{{ key }}">
  <label>Item <input name="item" value="book"></label>
  <button>Order</button>
</form>
"""

orders: list[str] = []


def page(request: HttpRequest, template: str, **values: object) -> HttpResponse:
    html = Engine().from_string(template).render(RequestContext(request, values))
    # A cached form would bring back a key that is used already.
    return HttpResponse(html, headers={"Cache-Control": "no-store"})


def login(request: HttpRequest) -> HttpResponse:
    user = auth.authenticate(username=request.POST.get("username"), password=request.POST.get("password"))
    if user is None:
        return page(request, LOGIN)
    auth.login(request, user)
    return redirect("/")


def shop(request: HttpRequest) -> HttpResponse:
    if not request.user.is_authenticated:
        return redirect("/login/")
    return page(request, SHOP, key=uuid.uuid4())


def order(request: HttpRequest) -> HttpResponse:
    if request.method != "POST" or not request.user.is_authenticated:
        return redirect("/")
    item = request.POST.get("item", "book")
    orders.append(item)
    return HttpResponse(f"Order {len(orders)}: {item} for {request.user}\n", content_type="text/plain; charset=utf-8")


urlpatterns = [
    path("", shop),
    path("login/", login),
    path("orders/", order),
    path("count", lambda _: JsonResponse({"orders": len(orders)})),
]

if __name__ == "__main__":
    settings.configure(
        SECRET_KEY="only for this example",
        ALLOWED_HOSTS=["127.0.0.1", "localhost"],
        ROOT_URLCONF=__name__,
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}},
        INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "django.contrib.sessions"],
        MIDDLEWARE=[
            "django.contrib.sessions.middleware.SessionMiddleware",
            "django.middleware.common.CommonMiddleware",
            "django.middleware.csrf.CsrfViewMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
        ],
    )
    django.setup()
    call_command("migrate", verbosity=0)
    users = auth.get_user_model().objects
    for name in ("alice", "bob"):
        if not users.filter(username=name).exists():
            users.create_user(name, password="secret")
    call_command("runserver", "127.0.0.1:8000", use_reloader=False)
