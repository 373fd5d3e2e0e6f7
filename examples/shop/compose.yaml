services:
  shop:
    build: .
    image: shop:test
    ports: ["8080:8080"]
    environment:
      DATABASE_URL: http://db:7000
    healthcheck:
      test: [CMD, python3, -c, "import urllib.request as r; r.urlopen('http://127.0.0.1:8080')"]
      interval: 1s
      retries: 60
    depends_on: [db]
    develop:
      watch:
        # The app reads its templates for each request, but its code only when it starts.
        - {path: app/templates, action: sync, target: /app/templates}
        - {path: app, action: sync+restart, target: /app, ignore: [templates]}
  db:
    build: db
    image: shop-db:test
    volumes: [data:/data]
volumes:
  data:
