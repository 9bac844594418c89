FROM python:3.15-slim
COPY shop.py /srv/shop.py
# With a list, no shell stands between Docker's SIGTERM and the service.
CMD ["python3", "-u", "/srv/shop.py"]
