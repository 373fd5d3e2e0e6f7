-- Requests for wrk as browsers and their apps send them: 500 users, each with its own cookies, load pages, their
-- assets and JSON. The method is the header X-Method of wrk's command line, by default GET.

local USERS, PAGES = 500, 2000
local AGENTS = {
  "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/141.0.0.0 Safari/537.36",
  "Mozilla/5.0 (X11; Linux x86_64; rv:143.0) Gecko/20100101 Firefox/143.0",
}
-- What one page loads: the path, Accept, Sec-Fetch-Dest and Sec-Fetch-Mode.
local RESOURCES = {
  {"/products/%s", "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8", "document", "navigate"},
  {"/static/js/chunk.%s.js", "*/*", "script", "no-cors"},
  {"/static/css/main.%s.css", "text/css,*/*;q=0.1", "style", "no-cors"},
  {"/media/%s.webp?w=640", "image/avif,image/webp,image/*,*/*;q=0.8", "image", "no-cors"},
  {"/media/summer%%20sale/%s.webp", "image/avif,image/webp,image/*,*/*;q=0.8", "image", "no-cors"},
  {"/api/v1/items/%s", "application/json", "empty", "cors"},
  {"/api/v1/carts/%s/lines", "application/json", "empty", "cors"},
  {"/api/v1/search?q=red%%20shoes&cursor=%s", "application/json", "empty", "cors"},
}

local requests, sent = {}, 0

local function token()
  return string.format("%08x%08x", math.random(2^31 - 1), math.random(2^31 - 1))
end

local function format_request(method, resource, user, page)
  local path, accept, destination, mode = unpack(resource)
  local lines = {
    method .. " " .. path:format(token()) .. " HTTP/1.1",
    "Host: " .. wrk.headers["Host"],
    "Connection: " .. (wrk.headers["Connection"] or "keep-alive"),
    "User-Agent: " .. user.agent,
    "Accept: " .. accept,
    "Sec-Fetch-Site: same-origin",
    "Sec-Fetch-Mode: " .. mode,
    "Sec-Fetch-Dest: " .. destination,
    "Referer: http://web.test/products/" .. page,
    "Accept-Encoding: gzip, deflate, br, zstd",
    "Accept-Language: en-US,en;q=0.9",
    "Cookie: " .. user.cookies,
  }
  if mode == "cors" then
    table.insert(lines, "traceparent: 00-" .. token() .. token() .. "-" .. token() .. "-01")
  end
  local body = ""
  if method == "POST" then
    body = string.format('{"item": "%s", "quantity": %d}', token(), math.random(1000))
    table.insert(lines, "Content-Type: application/json")
    table.insert(lines, "Content-Length: " .. #body)
  end
  return table.concat(lines, "\r\n") .. "\r\n\r\n" .. body
end

-- The requests are built in advance, because wrk shares the CPUs with the servers.
function init()
  local users = {}
  for number = 1, USERS do
    local cookies = "session=" .. token() .. token() .. "; csrftoken=" .. token() .. token() .. "; theme=dark"
    users[number] = {agent = AGENTS[math.random(#AGENTS)], cookies = cookies}
  end
  for _ = 1, PAGES do
    local user, page = users[math.random(USERS)], token()
    for _, resource in ipairs(RESOURCES) do
      table.insert(requests, format_request(wrk.headers["X-Method"] or "GET", resource, user, page))
    end
  end
end

function request()
  sent = sent + 1
  return requests[sent % #requests + 1]
end
