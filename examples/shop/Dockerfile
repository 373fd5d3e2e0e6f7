FROM python:host
COPY --chown=1000:1000 app /app
USER 1000:1000
CMD ["python3", "-u", "/app/shop.py"]
