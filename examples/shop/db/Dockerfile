FROM python:host
COPY db.py /db.py
CMD ["python3", "-u", "/db.py"]
