"""Django: its cache, and sessions in the cache."""
import django
from django.conf import settings
from harness import HOST, PORT, changing, check, together

settings.configure(
    ALLOWED_HOSTS=["*"],
    ROOT_URLCONF="__main__",
    CACHES={"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": f"redis://{HOST}:{PORT}/0"}},
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
)
django.setup()

# These modules may be imported only when the settings are configured.
# ruff: noqa: E402
from django.core.cache import cache
from django.http import JsonResponse
from django.test import Client
from django.urls import path

USERS = 4


def visit(request):
    """Counts the visits of a user in the session."""
    request.session["visits"] = request.session.get("visits", 0) + 1
    return JsonResponse({"visits": request.session["visits"]})


urlpatterns = [path("visit", visit)]


def browse(number):
    """One user with a browser; beside that the pages are cached."""
    browser, count = Client(), 0
    while changing():
        count += 1
        check(browser.get("/visit").json() == {"visits": count}, "a session lost a visit")
        pages = {f"page:{number}:{page}": {"text": page, "version": count} for page in range(10)}
        check(cache.set_many(pages, timeout=60) == [], "set_many")
        check(cache.get_many(pages) == pages, "get_many")
        cache.add(f"hits:{number}", 0, timeout=None)
        check(cache.incr(f"hits:{number}") == count, "a counter")
        check(cache.get_or_set(f"made:{number}", lambda: number) == number and cache.touch(f"made:{number}", 90), "get_or_set")
        cache.delete_many(list(pages)[:5])
        check(len(cache.get_many(pages)) == 5, "delete_many")
    return count


def main():
    visits = together(*[(browse, number) for number in range(USERS)])
    cache.clear()
    check(cache.get("hits:0") is None, "clear")
    print(f"{sum(visits)} visits of {USERS} users")


if __name__ == "__main__":
    main()
